"""Lock a busy cluster, and attack it from a machine that was a member before."""

import asyncio
import base64
import shlex
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ariacluster.protocol import routes
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.peers.mutual_tls import Identity, PeerTls, create_identity
from tests.support.waiting import guard, until

from . import available
from .downloads import ALONE, all_completed, on, tasks
from .host import Host
from .lab import Lab
from .test_voters import fall_asleep, wake_up

pytestmark = [pytest.mark.integration, available.needed]

PASSWORD, COOKIE, SIZE = "correct horse battery", "cookie-of-the-owner", 200_000

CAPTURE = """
import os, select, socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
with open(sys.argv[1], "wb") as file:
    while not os.path.exists(sys.argv[2]):
        if select.select([tap], [], [], 0.1)[0]:
            packet, (interface, *_) = tap.recvfrom(1 << 17)
            file.write(b"" if interface == "lo" else packet)
"""


@asynccontextmanager
async def capturing(lab: Lab, host: Host, file: Path) -> AsyncIterator[None]:
    """Write all packets that this host sends and receives on the LAN to the file."""
    stop = file.with_suffix(".stop")
    capture = asyncio.create_task(host.exec(sys.executable, "-c", CAPTURE, str(file), str(stop)))
    try:
        await until(lambda: asyncio.to_thread(file.exists), "the capture runs")
        yield
    finally:
        stop.touch()
        await capture


async def logs(lab: Lab, host: Host, text: str) -> None:
    async def has_logged() -> bool:
        return text in await host.log_text()

    await until(has_logged, f"{host.name} logs {text!r}")


async def is_accepted(source: Host, identity: Identity, target: Host, port: int) -> bool:
    """Return whether the target keeps a TLS connection with this certificate open, or sends anything on it."""
    context = PeerTls(identity).client_context
    context.verify_mode = ssl.CERT_NONE
    with await source.socket() as plain:

        def connect() -> bool:
            plain.settimeout(guard())
            plain.connect((target.address, port))
            with context.wrap_socket(plain) as tls:
                if port == routes.DEFAULT_PORT:
                    tls.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
                return bool(tls.recv(1))

        try:
            return await asyncio.to_thread(connect)
        except ssl.SSLError, ConnectionError:
            return False


@pytest.mark.slow
async def test_busy_cluster_is_locked_and_keeps_strangers_out(tmp_path: Path) -> None:
    async with Lab(hosts=7) as lab:
        *members, stranger, invited = lab.hosts
        *awake, sleeper = members
        nas, origin = awake[0], await lab.origin()
        await nas.start("--slots", "50")
        await lab.alive()
        for host in (*members[1:], stranger):
            await host.start(
                "--slots", "50", "--join", nas.address, *([] if host in awake else ["--machine", "desktop"])
            )
        await lab.alive()
        await lab.one_cluster()
        early_code = (await stranger.post(routes.CLUSTER_INVITATIONS))["code"]
        await fall_asleep(sleeper)

        async def counts_as_asleep() -> bool:
            node = await nas.get(f"/nodes/{sleeper.name}")
            return (node["status"], node["role"]) == ("offline", "learner")

        # Until then, the removal of another voter can cost the majority.
        await until(counts_as_asleep, "the sleeper has no vote")

        paths = [f"/bytes/{SIZE}/{number}" for number in range(200)]
        for path in paths:
            origin.throttle(path, 1000)
        batch = [{"url": origin.url(path), "options": ALONE, "node": awake[n % 4].name} for n, path in enumerate(paths)]
        await nas.post(routes.TASKS_BATCH, {"tasks": batch})

        async def all_run() -> bool:
            return all(origin.served[path] for path in paths)

        await until(all_run, "200 downloads run")
        async with capturing(lab, nas, tmp_path / "packets"):
            await nas.request("DELETE", f"/nodes/{stranger.name}?force=true")
            assert sleeper.name in await nas.lock(PASSWORD)
            assert [(await stranger.call("GET", "/tasks", of=host))[0] for host in awake] == [401] * 4

            running = await tasks(nas)
            assert [task["status"] for task in running.values()] == ["downloading"] * 200
            for path in paths:
                origin.throttle(path, None)
            for task in (await all_completed(lab, nas, list(running))).values():
                path = paths[int(task["name"])]
                assert (on(lab, task).downloads / task["name"]).read_bytes() == origin.body(path)
                assert (task["attempt"], origin.served[path]) == (1, SIZE), "it was not interrupted"

            command = shlex.split((await nas.cli("cluster", "invite")).output.splitlines()[-1])
            assert command[:2] == ["ariacluster", "join"]
            await invited.start("--join", *command[2:])
            await logs(lab, invited, "node started")
            token = (await nas.post(routes.TOKENS, {"name": "sonarr"}))["token"]
            await nas.post(
                "/tasks", {"url": "http://192.0.2.1/private-name", "headers": [f"Cookie: {COOKIE}"], "paused": True}
            )

            # The sleeper has never seen the new leader.
            async def leads() -> bool:
                return (await nas.call("POST", routes.CLUSTER_TRANSFER, {"node": invited.name}))[0] == 200

            await until(leads, "the invited node leads")
            await wake_up(sleeper)

            async def is_back() -> bool:
                assert (await stranger.call("PATCH", "/settings", {"max_attempts": 99}, of=sleeper))[0] != 200
                return len(await tasks(sleeper)) == 201

            await until(is_back, "the sleeper is back")
            assert (await stranger.call("GET", "/tasks", of=sleeper))[0] == 401
            assert (await nas.get("/settings"))["max_attempts"] != 99

        await check_capture(nas, (tmp_path / "packets").read_bytes(), token, command[-1].partition("/")[2])
        await pose_as_members(stranger, invited, [nas, sleeper])
        await try_to_join(stranger, nas, early_code, command[-1])
        assert (await invited.call("POST", routes.LOGIN, {"password": PASSWORD}, of=nas))[0] == 200
        guesses = [
            (await stranger.call("POST", routes.LOGIN, {"password": f"guess {n}"}, of=nas))[0] for n in range(20)
        ]
        assert set(guesses) == {401, 429} and guesses.count(401) < 10
        assert (await invited.call("POST", routes.LOGIN, {"password": PASSWORD}, of=nas))[0] == 200
        assert {node["name"] for node in await nas.get("/nodes")} == {host.name for host in (*members, invited)}


async def check_capture(host: Host, packets: bytes, *secrets: str) -> None:
    membership = await DataFolder(host.data).membership()
    assert membership and membership.access.lock
    lock = membership.access.lock
    assert routes.PEER_NODES.encode() in packets, "the capture shows what is not encrypted"
    texts = (*secrets, PASSWORD, COOKIE, "private-name", membership.key, lock.password_hash)
    for secret in (*map(str.encode, texts), lock.signing_key, base64.b64encode(lock.signing_key)):
        assert packets.find(secret) == -1


async def pose_as_members(stranger: Host, leader: Host, others: list[Host]) -> None:
    former, genuine = await DataFolder(stranger.data).identity(), await DataFolder(leader.data).identity()
    for host in others:
        assert await is_accepted(stranger, genuine, host, routes.DEFAULT_PORT), "the probe can succeed"
        for identity in (former, create_identity(genuine.node_id)):
            for port in (routes.DEFAULT_PORT, routes.DEFAULT_PORT + 1):
                assert not await is_accepted(stranger, identity, host, port)


async def try_to_join(stranger: Host, member: Host, early_code: str, used_invitation: str) -> None:
    """Try with the old data folder, as a new node, and by a merge."""

    async def shows_code() -> bool:
        return await stranger.status() is not None and bool((await stranger.get(routes.CLUSTER_ALLOW))["hosts"])

    await until(shows_code, "the removed node works alone")
    assert (await stranger.post(routes.CLUSTER_JOIN, {"target": member.address}))["outcome"] in ("question", "code")
    await stranger.wipe()
    await stranger.start("--join", used_invitation)
    assert await stranger.ended() == 2 and "already used" in await stranger.log_text()
    await stranger.start()
    await until(shows_code, "the new node works alone")
    await stranger.wipe()
    await stranger.start("--no-mdns")

    async def is_ready() -> bool:
        # A node shows its status before it has saved its cluster, and before it accepts a merge.
        return await stranger.alive() and (await stranger.call("GET", routes.READYZ))[0] == 200

    await until(is_ready, "the stranger has a cluster")
    await stranger.stop()
    await stranger.start("--join", member.address)

    async def sees_cluster() -> bool:
        return await is_ready() and bool((await stranger.get(routes.CLUSTER))["others"])

    await until(sees_cluster, "the stranger sees the cluster")
    for code, reason in (
        ("", "doesn't know this node"),
        ("0" * 24, "is wrong"),
        (early_code, "has expired"),
        (used_invitation, "already used"),
    ):
        status, problem = await stranger.call("POST", routes.CLUSTER_MERGE, {"code": code})
        assert status == 409 and reason in problem["detail"], problem


async def test_cluster_that_starts_locked_stays_locked_through_a_recovery(tmp_path: Path) -> None:
    (tmp_path / "password").write_text(PASSWORD)
    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    flags = ("--password-file", str(tmp_path / "password"), "--join-secret-file", str(tmp_path / "secret"))
    async with Lab(hosts=4) as lab:
        *members, stranger = lab.hosts
        await stranger.start()
        await lab.one_cluster()
        await asyncio.gather(*(host.start(*flags) for host in members))

        async def united() -> bool:
            for host in members:
                assert not await host.alive() or (await stranger.call("GET", "/status", of=host))[0] == 401
            clusters = [(await host.status() or {}).get("cluster", {}) for host in members]
            return len({one.get("id") for one in clusters}) == 1 and all(one.get("voters") == 3 for one in clusters)

        await until(united, "the three have their own cluster")
        assert len(await stranger.get("/nodes")) == 1
        survivor, *others = members
        await asyncio.gather(*(host.kill() for host in others))
        await logs(lab, survivor, "working without a leader")
        assert (await survivor.cli("cluster", "recover", "--yes")).code == 0
        await asyncio.gather(*(host.start() for host in others))
        await until(united, "the others have followed")
        assert (await stranger.call("POST", routes.LOGIN, {"password": PASSWORD}, of=others[0]))[0] == 200
