"""Links to shared files: what they open, and when they stop working."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

import msgspec
import pytest

from ariacluster.domain.errors import Conflict, NotFound
from ariacluster.domain.member import MachineKind, Member
from ariacluster.domain.task import Copy, FileEntry, Result, Task
from ariacluster_node.files.share_links import ShareLinks, hidden_members, node_for_link
from ariacluster_node.peers.network_paths import Route
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import Assign, Complete, Remove, Submit
from tests.support.fakes.site import SPEC, FakeSite

A, B = "a" * 16, "b" * 16
FILES = Result(total_bytes=14, file_count=2, files=(FileEntry("f", 7), FileEntry("g", 7)))


@pytest.fixture
async def site() -> FakeSite:
    site = FakeSite()
    [node, _] = await site.up("mn")
    await site.commit(*(Submit(task, SPEC) for task in (A, B)))
    await site.commit(*(Assign(task, 1, node.me.id, "") for task in (A, B)))
    await site.commit(*(Complete(task, 1, FILES) for task in (A, B)))
    return site


async def test_link_works_on_every_node_until_it_expires(site: FakeSite) -> None:
    here, there = site.nodes.values()
    token, end = await here.share_links.create(here.task(A), 2, 60)
    assert end == (site.clock.now() // 1000 + 60) * 1000
    assert there.share_links.resolve(token) == (there.task(A), 2)
    site.clock.advance(61)
    with pytest.raises(NotFound):
        there.share_links.resolve(token)


async def test_revoking_ends_all_links_of_one_task(site: FakeSite) -> None:
    node = site.nodes["m"]
    tokens = [(await node.share_links.create(node.task(task), 0, 3600))[0] for task in (A, A, B)]
    await node.share_links.revoke(node.task(A))
    for token in tokens[:2]:
        with pytest.raises(NotFound, match="revoked"):
            node.share_links.resolve(token)
    assert node.share_links.resolve(tokens[2]).task.id == B
    fresh, _ = await node.share_links.create(node.task(A), 0, 3600)
    assert node.share_links.resolve(fresh).task.id == A
    await site.commit(Remove(B))
    with pytest.raises(NotFound):
        node.share_links.resolve(tokens[2])


async def test_forged_links_are_refused(site: FakeSite) -> None:
    node = site.nodes["m"]
    token, _ = await node.share_links.create(node.task(A), 1, 60)
    data = urlsafe_b64decode(token + "=")
    for position in range(len(data)):
        forged = bytearray(data)
        forged[position] ^= 1
        with pytest.raises(NotFound):
            node.share_links.resolve(urlsafe_b64encode(forged).decode().rstrip("="))
    for text in ("", "x", token[:-4], token + "AAAA", "ä" * 43, "=" * 44, "A" * 43):
        with pytest.raises(NotFound):
            node.share_links.resolve(text)
    other = ShareLinks(node.replica, site.clock, lambda: b"key of another cluster")
    with pytest.raises(NotFound):
        other.resolve(token)


async def test_only_existing_files_are_shared(site: FakeSite) -> None:
    node = site.nodes["m"]
    with pytest.raises(NotFound, match="It has 2"):
        await node.share_links.create(node.task(A), 3, 60)
    await site.commit(Submit("c" * 16, SPEC))
    with pytest.raises(Conflict, match="not completed"):
        await node.share_links.create(node.task("c" * 16), 0, 60)


@pytest.mark.parametrize(
    ("holders", "offline", "chosen"),
    [
        ("nas", "", "nas"),
        ("laptop nas", "", "nas"),
        ("laptop nas", "nas", "laptop"),
        ("laptop", "", "laptop"),
        ("desktop", "", "pi"),
        ("desktop", "nas pi", "desktop"),
        ("nas", "nas pi", "laptop"),
    ],
)
def test_link_from_a_laptop_leads_to_the_node_that_lasts(holders: str, offline: str, chosen: str) -> None:
    kinds: dict[str, MachineKind] = {"laptop": "laptop", "desktop": "desktop", "pi": "server", "nas": "server"}
    members = [
        Member(id=name, name=name, address="", port=1, raft_address="", machine=kind, lost_since=int(name in offline))
        for name, kind in kinds.items()
    ]
    task = Task(
        id=A, spec=SPEC, seq=1, created_at=0, updated_at=0, copies=tuple(Copy(folder=name) for name in holders.split())
    )
    assert node_for_link(task, members[0], members).name == chosen


@pytest.mark.parametrize(
    ("asked", "route", "chosen"),
    [
        ("nas", Route("10.0.0.2"), "workstation"),
        ("nas", Route("10.0.0.2", is_call_back=True), "nas"),
        ("workstation", Route("10.0.0.2", is_call_back=True), "nas"),
        ("nas", Route("100.64.0.2", is_tunnel=True), "nas"),
        ("workstation", Route("100.64.0.2", is_tunnel=True), "workstation"),
        ("nas", None, "nas"),
    ],
)
def test_link_avoids_a_node_behind_a_firewall_or_in_another_house(asked: str, route: Route | None, chosen: str) -> None:
    members = {name: Member(id=name, name=name, address="", port=1, raft_address="") for name in ("nas", "workstation")}
    task = Task(id=A, spec=SPEC, seq=1, created_at=0, updated_at=0, copies=(Copy(folder="workstation"),))
    hidden = hidden_members(asked, [StatusReport(node="nas", routes={"workstation": route})])
    assert node_for_link(task, members[asked], members.values(), hidden).name == chosen


@pytest.mark.parametrize("why", ["default target", "move", "drain"])
def test_link_avoids_a_node_that_the_file_is_likely_to_leave(why: str) -> None:
    pi, nas = (Member(id=name, name=name, address="", port=1, raft_address="") for name in ("pi", "nas"))
    copies = [Copy(folder="pi")]
    if why != "default target":
        copies.append(Copy(folder="nas", replaces="pi" if why == "move" else ""))
    if why == "drain":
        pi = msgspec.structs.replace(pi, drain_until=1)
    task = Task(id=A, spec=SPEC, seq=1, created_at=0, updated_at=0, copies=tuple(copies))
    assert node_for_link(task, pi, [pi, nas], default_targets={"nas"} if why == "default target" else ()) is nas
