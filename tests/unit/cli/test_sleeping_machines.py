"""A home where machines sleep: what is normal, what `drain` warns of, and `--deliver-to here`."""

from typing import Any

import aiohttp
import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Copy, CopyRole, CopyState
from ariacluster.protocol.cluster_resources import OnlyCopiesResource
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster_node.cluster.status.resources import OnlyCopies
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import MarkLost, Register, ReleaseVote, Remove
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.fakes.site import FakeSite
from tests.support.joining import member_named

URL = "https://example.org/a.iso"


@pytest.mark.parametrize(
    ("fields", "word", "kind"),
    [
        ({"machine": "laptop"}, "asleep", "node_stopped"),
        ({"vote_released": True}, "stopped", "node_stopped"),
        ({}, "offline", "node_lost"),
    ],
)
async def test_only_an_unexpected_absence_is_a_problem(
    site: ServedSite, run: Run, fields: dict[str, Any], word: str, kind: str
) -> None:
    beta = (await site.add("beta")).me.id
    [task] = await site.put("pending")
    await site.complete(task, node="beta")
    await site.stop("beta")
    member = site.leader().replica.state.members[beta]
    await site.commit(
        ReleaseVote(beta) if word == "stopped" else Register(replace(member, **fields)), MarkLost(beta, 1)
    )
    status = (await run("status")).out
    assert f"beta is {word}" in status and ("!" in status) is (word == "offline")
    assert f"which is {word}" in (await run("get", task)).err
    [event] = site.leader().services.history.query(kinds=["node_lost", "node_stopped"])
    assert event.kind == kind and word in event.text


@pytest.mark.parametrize(
    ("machines", "voters", "online", "needed"),
    [
        ("server", "a", "a", False),
        ("server laptop", "a", "ab", True),
        ("laptop laptop", "a", "ab", False),
        ("laptop laptop", "a", "a", True),
        ("server server server", "abc", "abc", False),
        ("server server server", "abc", "a", True),
        ("server laptop laptop", "abc", "ab", False),
    ],
)
async def test_node_is_needed_if_nobody_can_take_its_vote(
    machines: str, voters: str, online: str, needed: bool
) -> None:
    site, kinds = FakeSite(), machines.split()
    nodes = await site.up("abc"[: len(kinds)])
    await site.commit(*(Register(replace(one.me, machine=kind)) for one, kind in zip(nodes, kinds, strict=True)))
    site.consensus.voters[:] = [site.nodes[name].me.id for name in voters]
    site.report_from(*online)
    assert nodes[0].cluster_status.node("a", before_stop=True).needed_for_majority is needed


async def test_only_copies_follow_tasks_and_members(site: ServedSite, run: Run) -> None:
    await site.add("beta")
    one, two, three = await site.put("pending", "pending", "pending")
    await site.complete(one, 10, "one.iso")
    await site.complete(three, 10, "elsewhere.iso", node="beta")
    assert "alpha has the only copy of one.iso (10 B)" in (await run("node", "drain", "alpha")).out
    await site.complete(two, 20, "two.iso")
    await site.commit(Remove(one))
    status = site.leader().cluster_status
    assert status.node("alpha").only_copies == OnlyCopiesResource(count=1, total_bytes=20, names=["two.iso"])
    alpha = site.leader().replica.state.members[site.leader().me.id]
    twin = replace(member_named("f"), name="same-folder", folder_marker=alpha.folder_marker)
    await site.enroll(twin)
    site.leader().node_status.update(StatusReport(node="f" * 8))
    assert status.node("alpha").only_copies is None
    await site.commit(ReleaseVote("f" * 8))
    assert status.node("alpha").only_copies is not None, "a machine that is switched off is no help"


@pytest.mark.parametrize(
    ("state", "is_temporary", "is_online", "warns"),
    [
        (CopyState.STORED, False, True, False),
        (CopyState.STORED, False, False, True),
        (CopyState.STORED, True, True, True),
        (CopyState.DAMAGED, False, True, True),
    ],
)
async def test_other_copy_counts_only_if_it_is_safe(
    site: ServedSite, state: CopyState, is_temporary: bool, is_online: bool, warns: bool
) -> None:
    await site.add("beta")
    [task_id] = await site.put("pending")
    await site.complete(task_id, 10)
    replica, task = site.leader().replica, site.leader().task(task_id)
    [beta] = (member for member in replica.state.members.values() if member.name == "beta")
    assert task.result
    copies = (
        replace(task.copies[0], state=state),
        Copy(folder=beta.folder, state=state, role=CopyRole.TRANSIT if is_temporary else CopyRole.KEEPER),
    )
    replica.state.put(replace(task, copies=copies, result=replace(task.result, file_count=2)))
    assert bool(OnlyCopies(replica).on(replica.node_id, [beta.id] if is_online else [])) is warns


async def test_here_is_the_node_that_gets_the_request(site: ServedSite) -> None:
    node = site.leader()
    await site.enroll(replace(member_named("f"), name="here"))
    task = await node.submit(TaskCreate(url=URL, deliver_to="here"))
    assert (task.deliver_to, task.deliver_to_name) == (node.me.id, "alpha")
    [other] = await site.put("pending")
    assert (await node.task_actions.edit(other, TaskPatch(deliver_to="here"))).deliver_to == node.me.id


async def test_here_is_the_machine_of_the_command(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    beta, own = (await site.add("beta")).me, set[str]()
    monkeypatch.setattr("ariacluster.cli.task_options.is_this_machine", own.__contains__)
    ran = await run("add", URL, "--deliver-to", "here")
    assert ran.code == 2 and "No node of the cluster stores files on this machine" in ran.err
    own.add(beta.address)
    assert (await run("add", URL, "--deliver-to", "here")).code == 0
    assert [task.spec.deliver_to for task in site.leader().replica.state.tasks.values()] == [beta.id]
    assert (await run("settings", "deliver_to=here")).code == 0
    assert (await run("settings", "deliver_to")).out == "beta\n"
    assert site.leader().replica.state.settings.deliver_to == beta.id


async def test_offline_node_is_explained_once(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    beta = (await site.add("beta")).me.id
    tasks = await site.put("pending", "pending", node="beta")
    for task in tasks:
        await site.complete(task, node="beta")
    await site.stop("beta")
    await site.commit(MarkLost(beta, 1))
    monkeypatch.setenv("COLUMNS", "120")
    listed = (await run("ls")).out
    assert (listed.count("which is offline"), listed.count("[1]")) == (1, 3)
    assert (await run("show", *tasks)).out.count("which is offline") == 1


@pytest.mark.parametrize(("headers", "leads_to_nas"), [({}, True), ({"X-Forwarded-Proto": "https"}, False)])
async def test_share_link_leaves_a_laptop_unless_it_is_behind_a_proxy(
    site: ServedSite, api: ServedApi, headers: dict[str, str], leads_to_nas: bool
) -> None:
    nas = await site.add("nas")
    [task] = await site.put("pending", node="nas")
    await site.publish(task, {"f": b"content"}, node="nas")
    await site.commit(Register(replace(site.leader().me, machine="laptop")))
    headers = headers | {"Host": "192.0.2.1", "Authorization": f"Bearer {api.node.services.owner_token}"}
    async with aiohttp.request("POST", f"{api.url}/tasks/{task}/share", json={}, headers=headers) as response:
        link = (await response.json())["url"]
    assert link.startswith(f"{nas.me.api_url}/" if leads_to_nas else "https://192.0.2.1/")
