"""Who gets into a cluster with default settings, and who doesn't."""

import asyncio
import json
import re
import subprocess
from pathlib import Path

import pytest

from ariacluster.protocol import routes
from ariacluster.protocol.codes import new_code
from ariacluster_node.lock.wake_check import SLEEP_S
from tests.support.waiting import until

from . import available
from .downloads import all_completed, submit, tasks
from .lab import Lab
from .test_voters import has_only_vote

pytestmark = [pytest.mark.integration, available.needed]

WITH_COOKIE = {"url": "http://127.0.0.1:9/private", "headers": ["Cookie: id=secret"], "paused": True}
WITHOUT_SECRET = {"url": "http://127.0.0.1:9/public", "paused": True}


async def start(lab, hosts, *flags):
    await asyncio.gather(*(host.start(*flags) for host in hosts))
    await lab.alive(hosts)


async def shown_code(host):
    """Wait until the node works alone and names a cluster to join, and return its code."""

    async def shows():
        waiting = await host.get(routes.CLUSTER_ALLOW)
        is_ready = (await host.call("GET", routes.READYZ))[0] == 200
        return is_ready and waiting["hosts"] and waiting["code"]

    return await until(shows, f"{host.name} shows its code")


async def members(host):
    return sorted(node["name"] for node in await host.get(routes.NODES))


async def is_offline(observer, host):
    return (await observer.get(f"/nodes/{host.name}"))["status"] == "offline"


async def status_with(token, source, target, path=routes.TASKS):
    async with (
        source.session(target) as session,
        session.get(path, headers={"Authorization": f"Bearer {token}"}) as got,
    ):
        return got.status


async def test_new_machines_pair_and_a_later_one_needs_its_code():
    async with Lab(hosts=3) as lab:
        nas, pi, laptop = lab.hosts
        await start(lab, [nas, pi])
        await lab.one_cluster()
        status, refusal = await nas.call("POST", routes.TASKS, WITH_COOKIE)
        assert (status, refusal["code"]) == (409, "unconfirmed_nodes")
        assert (await pi.cli("cluster", "confirm", "--yes")).code == 0
        first = await nas.post(routes.TASKS, WITH_COOKIE)

        await start(lab, [laptop])
        code = await shown_code(laptop)
        own = await laptop.post(routes.TASKS, WITHOUT_SECRET)
        assert await members(laptop) == [laptop.name]
        assert code not in json.dumps(await laptop.status())
        for path in (routes.STATUS, routes.TASKS, routes.METRICS, routes.EVENTS, routes.CLUSTER_ALLOW):
            assert (await laptop.call("GET", path, of=nas))[0] == 401
        call = {"jsonrpc": "2.0", "id": 1, "method": "aria2.tellWaiting", "params": [0, 10]}
        assert (await laptop.call("POST", routes.JSON_RPC, call, of=nas))[1]["error"]["message"] == "Unauthorized"

        allowed = await nas.cli("allow", code.lower())
        assert allowed.code == 0 and laptop.name in allowed.output, allowed.output
        await lab.one_cluster()

        async def has_both():
            return (await tasks(nas)).keys() == {first["id"], own["id"]}

        await until(has_both, "the laptop has brought its download")


async def test_removed_node_goes_on_alone_until_its_code_is_entered():
    async with Lab(hosts=2) as lab:
        nas, pi = lab.hosts
        cluster, origin = await lab.form_cluster(), await lab.origin()
        kept = await submit(nas, origin, "kept", node=pi.name)
        await all_completed(lab, pi, [kept])
        await nas.post(routes.TASKS, WITHOUT_SECRET)
        token = (await nas.post(routes.TOKENS, {"name": "sonarr"}))["token"]
        invitation = await pi.post(routes.CLUSTER_INVITATIONS)
        assert (await nas.get(f"/nodes/{pi.name}/removal"))["ending_tokens"] == ["sonarr"]
        await nas.request("DELETE", f"/nodes/{pi.name}?force=true")
        assert await status_with(token, pi, nas) == 401, "nobody has confirmed that the node was the user's"

        code = await shown_code(pi)
        assert (await pi.get(routes.CLUSTER))["id"] != cluster
        assert (await tasks(pi)).keys() == {kept}
        assert await status_with(token, nas, pi) == 401
        asked = {"target": f"{nas.api}/{invitation['code']}"}
        asked["confirm"] = (await pi.post(routes.CLUSTER_JOIN, asked))["confirm"]
        assert (await pi.call("POST", routes.CLUSTER_JOIN, asked))[1]["detail_code"] == "join.expired_code"
        assert (await pi.log_text()).count("moved to another cluster") <= 2, "it has paired, and has left once"
        kinds = [event["kind"] for event in await nas.get(routes.HISTORY)]
        assert kinds.index("cluster_locked") < kinds.index("node_left"), "the key was renewed afterwards"

        assert (await nas.post(routes.CLUSTER_ALLOW, {"code": code}))["name"] == pi.name
        assert await lab.one_cluster() == cluster
        assert (pi.downloads / "kept").exists()


async def test_join_shows_a_code_without_multicast_once_the_pairing_time_is_over():
    async with Lab(hosts=2) as lab:
        nas, laptop = lab.hosts
        await start(lab, lab.hosts, "--no-mdns", "--pairing-time", "0")
        await until(lambda: members(nas), "the cluster exists")
        asked = await laptop.post(routes.CLUSTER_JOIN, {"target": nas.address})
        assert asked["outcome"] == "code"
        assert [newcomer["name"] for newcomer in (await nas.get(routes.CLUSTER_ALLOW))["newcomers"]] == [laptop.name]
        joining = asyncio.create_task(laptop.cli("join", nas.address))
        assert (await nas.cli(*asked["command"].split()[1:])).code == 0
        joined = await joining
        assert joined.code == 0, joined.output
        await lab.one_cluster()


@pytest.mark.slow
async def test_log_of_a_node_that_waits_for_its_cluster_has_its_code_and_a_link():
    async with Lab(hosts=2) as lab:
        nas, container = lab.hosts
        await start(lab, [nas], "--no-mdns", "--pairing-time", "0")
        await start(lab, [container], "--no-mdns", "--ui", "--join", nas.address)

        async def logged_commands():
            return re.findall(r"`ariacluster (allow \S+)`", await container.log_text())

        [command] = await until(logged_commands, "the log has the code")
        assert re.search("/owner#[0-9a-f]{32}", await container.log_text())
        assert (await nas.cli(*command.split())).code == 0
        await lab.one_cluster()


@pytest.mark.slow
async def test_new_nodes_beside_a_used_cluster_stay_alone_until_one_code_unites_them():
    async with Lab(hosts=3) as lab:
        neighbor, nas, pi = lab.hosts
        await start(lab, [neighbor])
        await lab.one_cluster()
        await neighbor.post(routes.TASKS, WITHOUT_SECRET)
        await start(lab, [nas, pi])
        await shown_code(nas)
        code = await shown_code(pi)
        wrong = await nas.cli("allow", new_code())
        assert wrong.code == 1 and "shows this code" in wrong.output, wrong.output
        await pi.stop()
        await start(lab, [pi])
        assert await shown_code(pi) == code
        assert [await members(host) for host in lab.hosts] == [[host.name] for host in lab.hosts]

        await nas.post(routes.CLUSTER_ALLOW, {"code": code})
        assert await members(nas) == sorted([nas.name, pi.name])
        assert await members(neighbor) == [neighbor.name]


@pytest.mark.slow
async def test_woken_node_refuses_a_revoked_token_and_logs_in_without_a_leader():
    async with Lab(hosts=3) as lab:
        nas, laptop, phone = lab.hosts
        await start(lab, [nas])
        await start(lab, [laptop], "--machine", "desktop", "--ui")
        await lab.one_cluster()
        token = await nas.create_token("old")
        assert await status_with(token, phone, laptop) == 200
        await has_only_vote(lab, nas)
        await lab.cut(laptop)
        await laptop.pause()
        await until(lambda: is_offline(nas, laptop), "the laptop is offline")
        assert (await nas.request("DELETE", "/tokens/old"))["offline"] == [laptop.name]
        await asyncio.sleep(SLEEP_S)  # A shorter pause is no sleep.
        await lab.heal()
        await laptop.resume()
        assert await status_with(token, phone, laptop) == 401

        await nas.stop()
        refused = await laptop.cli("allow", "7KQ2-M9XD-4HTB")
        assert refused.code and nas.name in refused.output and "ariacluster ui" in refused.output, refused.output
        link = (await laptop.post(routes.LOGIN_LINKS))["url"]
        _, login = await phone.call("POST", routes.LOGIN, {"link_code": link.partition("#")[2]}, of=laptop)
        assert await status_with(login["session"], phone, laptop) == 200
        await start(lab, [nas])

        async def is_valid_at_nas():
            return await status_with(login["session"], phone, nas) == 200

        await until(is_valid_at_nas, "the login has entered the lock")


@pytest.fixture
def first_release(tmp_path):
    """The environment in which a node runs the code of version 0.1.0."""
    command = ["git", "archive", "244b95a4", "ariacluster", "node", "ui"]
    archive = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("needs the history of the repository")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive.stdout, check=True)
    (tmp_path / "first_release.py").write_text("from ariacluster_node.main import main\nmain()\n")
    return {"PYTHONPATH": f"{tmp_path}:{tmp_path}/node:{tmp_path}/ui"}


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [False, True])
async def test_cluster_of_the_first_release_is_upgraded_node_by_node(first_release, is_locked):
    async with Lab(hosts=3) as lab:
        nas, pi, stranger = lab.hosts
        origin = await lab.origin()
        for host in (nas, pi):
            await host.start("--no-ui", module="first_release", env=first_release)
        await lab.alive([nas, pi])
        cluster = await lab.one_cluster()
        assert {node["version"] for node in await nas.get(routes.NODES)} == {"0.1.0"}
        origin.put("/folder/", b'<title>Index of /folder/</title><a href="a">a</a>', "text/html")
        origin.put("/folder/a", b"a")
        # Without a token, as the web app of an open cluster adds it.
        _, group = await stranger.call("POST", routes.GROUPS, {"url": origin.url("/folder/")}, of=nas)
        await all_completed(lab, nas, [group["task"]["id"]])
        await nas.request("PATCH", f"/tasks/{group['task']['id']}", {"sync_every": 3600})
        await nas.request("PATCH", routes.SETTINGS, {"deliver_to": nas.name, "max_attempts": 7})
        if is_locked:
            await nas.lock()
            token = (await nas.post(routes.TOKENS, {"name": "sonarr"}))["token"]
        settings, before = await nas.get(routes.SETTINGS), await tasks(nas)

        async def refuses_strangers():
            return [(await stranger.call("GET", routes.TASKS, of=host))[0] for host in (nas, pi)] == [401, 401]

        for host in (pi, nas):
            await host.stop()
            await start(lab, [host], "--no-ui")
            assert (await stranger.call("GET", routes.TASKS, of=host))[0] == 401
            assert await lab.one_cluster() == cluster
            await until(refuses_strangers, "both nodes are private")
            status, answer = await host.call("POST", routes.TOKENS, {"name": "prometheus", "scope": "read"})
            assert status == (409 if host is pi else 201), answer
            assert host is nas or nas.name in answer["detail"]

        assert await pi.get(routes.SETTINGS) == settings
        [(old, new)] = zip(before.values(), (await tasks(pi)).values(), strict=True)
        assert (new["id"], new["status"], new["group"]["sync"]) == (old["id"], "completed", old["group"]["sync"])
        assert (await pi.get(routes.CLUSTER_ALLOW))["unconfirmed"] == []
        assert not is_locked or await status_with(token, stranger, pi) == 200
