"""`ariacluster join`: which side moves, what the user is asked, and which nodes join without being told to."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, Forbidden, InvalidInput, NotFound
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import to_text
from ariacluster.node_settings import parse_join_target
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster.protocol.codes import join_key
from ariacluster.protocol.joining import JoinResource
from ariacluster_node.cluster import manual_join
from ariacluster_node.cluster.cluster_choice import amount_of_use, cluster_to_join, join_advice, moves_into
from ariacluster_node.cluster.membership import CODE_LIFETIME_MS
from ariacluster_node.cluster.merge_and_recovery import MERGE_DELAY_S
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import (
    Cancel,
    Command,
    Invite,
    RecordUsage,
    Remove,
    SetNodeLimits,
    Submit,
    UpdateSettings,
)
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import SPEC, SiteNode
from tests.support.joining import admit_invited
from tests.support.models.copy_cluster import CopyCluster
from tests.support.models.group_cluster import GROUP
from tests.support.waiting import until

from .test_join_requests import lock
from .test_merge_and_recovery import ALONE, GROWN, THIRD, T, World, _quick, belongs  # noqa: F401


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> World:
    async def resolve(address: str) -> list[str]:
        return [address]  # on the fake network, names are addresses

    def receive_reports(statuses: NodeStatuses) -> None:
        for member in statuses._replica.state.members:
            statuses.update(StatusReport(node=member))

    monkeypatch.setattr(NodeStatuses, "keep_watching", receive_reports)  # These nodes run no `StatusReporter`.
    monkeypatch.setattr(manual_join, "_resolve", resolve)
    monkeypatch.setattr(manual_join, "SEARCH_S", 0.02)
    monkeypatch.setattr(manual_join, "POLL_INTERVAL_S", 0.002)
    return World()


@asynccontextmanager
async def running(world: World) -> AsyncIterator[None]:
    """Let all nodes move when they decide to."""
    for node in world.nodes:
        await world.announce(node)
    async with background_tasks(*map(world.lives, world.nodes)):
        await until(lambda: all(node.cluster_merge._target for node in world.nodes))
        yield


async def ask(node: SiteNode, target: str = "", confirm: str = "") -> JoinResource:
    return await node.services.manual_join.join(target, confirm)


async def allow(host: SiteNode, shown: JoinResource) -> None:
    """Enter at `host` the code that another node shows."""
    assert shown.outcome == "code"
    await host.replica.change(Invite(join_key(shown.command.split()[-1]), host.clock.now() + CODE_LIFETIME_MS))


async def join(node: SiteNode, target: str = "", allowed_by: SiteNode | None = None) -> str:
    """Answer the question with yes, and return it. The node's code is entered at `allowed_by`."""
    question = await ask(node, target)
    assert question.outcome == "question"
    if allowed_by:
        await allow(allowed_by, await ask(node, target, question.confirm))
    assert (await ask(node, target, question.confirm)).outcome == "joined"
    return " ".join(question.sentences)


def finished_downloads(count: int) -> list[Command]:
    task_ids = [f"{number + 1:016x}" for number in range(count)]
    return [*(Submit(task_id, SPEC) for task_id in task_ids), *map(Cancel, task_ids)]


@pytest.mark.parametrize(
    "commands",
    [
        finished_downloads(1),
        [*finished_downloads(1), Remove(f"{1:016x}")],
        [Submit(T, SPEC)],
        [UpdateSettings(ClusterSettings(min_free=5))],
        [SetNodeLimits("a" * 8, NodeLimits(slots=1), NodeLimits())],
    ],
    ids=["finished", "removed", "unfinished", "setting", "limit"],
)
async def test_lone_node_pairs_only_until_it_is_used(world: World, commands: list[Command]) -> None:
    node = await world.node("a", ALONE, single_node=True, is_new=True)
    assert node.local_node.announcement().is_new and node.bootstrap.unasked.may_pair()
    assert not any(await node.replica.propose(commands))
    assert not (node.local_node.announcement().is_new or node.bootstrap.unasked.may_pair())


@pytest.mark.parametrize(("count", "is_used"), [(2, False), (3, True)])
async def test_three_large_downloads_count_as_use(world: World, count: int, is_used: bool) -> None:
    node = await world.node("a", ALONE, single_node=True)
    usage = RecordUsage(DayUsage(day="2026-01-01", nodes={"a": 8 * 10**9}))
    assert not any(await node.replica.propose([*finished_downloads(count), usage]))
    assert bool(amount_of_use(node.replica.state)) == is_used


def test_four_folders_count_as_use() -> None:
    cluster, amounts = CopyCluster("ab"), []
    for task_id in "wxyz":
        cluster.apply(Submit(task_id, replace(GROUP, dir=task_id)))
        amounts.append(amount_of_use(cluster.state))
    assert amounts == [0, 0, 0, 4]


async def test_younger_of_two_new_nodes_moves_and_stays_unconfirmed(world: World) -> None:
    old = await world.node("o", GROWN, single_node=True, is_new=True, created_at=1)
    young = await world.node("y", ALONE, single_node=True, is_new=True, created_at=2)
    async with running(world):
        await until(lambda: ("exchange_nodes", old.api_address) in world.site.peers.calls)
        world.clock.advance(MERGE_DELAY_S)
        await until(lambda: belongs(young) == GROWN)
    assert belongs(old) == GROWN
    assert [member.name for member in old.local_node.unconfirmed_members()] == ["y"]


async def test_quick_start_neither_draws_a_node_into_its_cluster_nor_moves(world: World) -> None:
    old = (await world.node("o", GROWN, single_node=True, created_at=1)).local_node.announcement()
    young = (await world.node("y", ALONE, single_node=True, created_at=2)).local_node.announcement()
    assert cluster_to_join(young, [old])
    assert cluster_to_join(young, [replace(old, temporary=True)]) is None
    assert cluster_to_join(replace(young, temporary=True), [old]) is None


async def test_node_with_nothing_to_lose_is_not_asked_but_shows_its_code(world: World) -> None:
    grown = await world.node("g", GROWN)
    new = await world.node("t", ALONE, single_node=True)
    async with running(world):
        shown = await ask(new, "g")
        assert (shown.machine, belongs(new)) == ("g", ALONE)
        await allow(grown, shown)
        assert (await ask(new, "g")).outcome == "joined"
    assert await new.bootstrap.own_code.get() not in shown.command


@pytest.mark.parametrize("is_tidied", [False, True])
async def test_two_tried_nodes_move_into_one_that_is_in_use(world: World, is_tidied: bool) -> None:
    laptop, desktop = await world.node("l", GROWN, created_at=1), await world.node("d", GROWN, created_at=1)
    nas = await world.node("n", ALONE, single_node=True, created_at=9)
    await laptop.replica.propose([Submit(T, SPEC)])
    await nas.replica.propose(finished_downloads(11))
    if is_tidied:
        assert not any(await nas.replica.propose([Remove(task_id) for task_id in nas.replica.state.tasks]))
    async with running(world):
        answer = await ask(nas, "l")
        assert (answer.outcome, answer.machine) == ("elsewhere", "l")
        await join(laptop, "n", allowed_by=nas)
        await until(lambda: belongs(desktop) == ALONE)
    assert belongs(nas) == ALONE


async def test_cluster_with_fewer_nodes_moves_and_the_other_names_the_machine(world: World) -> None:
    nas, _ = await world.node("n", GROWN, created_at=9), await world.node("l", GROWN, created_at=9)
    trial = await world.node("t", ALONE, created_at=1)
    await trial.replica.propose([*finished_downloads(10), UpdateSettings(ClusterSettings(min_free=5))])
    async with running(world):
        for target in ("", "t"):
            answer = await ask(nas, target)
            assert (answer.outcome, answer.machine) == ("elsewhere", "t")
            assert answer.command.startswith("ariacluster join n:8000/")
        assert [newcomer.name for newcomer in (await nas.newcomers.waiting()).newcomers] == ["t"]
        assert (await trial.newcomers.waiting()).hosts == ["l", "n"]
        assert not [text for node in (nas, trial) for text in node.cluster_status.status().problems if "join" in text]
        question = await join(trial, answer.command)
    assert belongs(trial) == GROWN and len(nas.replica.state.tasks) == 10
    for words in ("t (t) leaves", "l and n", "10 downloads", "history", "min_free"):
        assert words in question
    assert ALONE not in question and GROWN not in question


async def test_of_two_lone_nodes_the_one_with_fewer_downloads_moves(world: World) -> None:
    old, young = await world.node("o", GROWN, created_at=1), await world.node("y", ALONE, created_at=2)
    await old.replica.propose(finished_downloads(11))
    await young.replica.propose(finished_downloads(100))
    async with running(world):
        assert (await ask(young)).machine == "o"
        await join(old, allowed_by=young)
    assert belongs(old) == ALONE


async def test_cluster_without_a_password_moves_into_one_with_it_whatever_its_size(world: World) -> None:
    nas = await lock(await world.node("n", GROWN))
    laptop, pi = await world.node("l", ALONE), await world.node("p", ALONE)
    async with running(world):
        assert (await ask(laptop, "", (await ask(laptop)).confirm)).outcome == "code"
        invitation = await ask(nas, "l")
        assert (invitation.outcome, invitation.machine) == ("elsewhere", "l")
        assert "l (l) and p (p) leave" in await join(laptop, invitation.command)
        await until(lambda: belongs(pi) == GROWN)


async def test_join_outlasts_a_moment_in_which_the_other_node_admits_nobody(world: World) -> None:
    nas, laptop = await lock(await world.node("n", GROWN)), await world.node("l", ALONE)
    await laptop.replica.propose([Submit(T, SPEC)])
    async with running(world):
        command = (await nas.invitations.create()).command
        question = await ask(laptop, command)
        nas.local_node.leaving = True
        asyncio.get_running_loop().call_later(0.1, setattr, nas.local_node, "leaving", False)
        assert (await ask(laptop, command, question.confirm)).outcome == "joined"


async def test_yes_does_not_cover_a_node_that_has_joined_since_the_question(world: World) -> None:
    nas, laptop = await lock(await world.node("n", GROWN)), await world.node("l", ALONE)
    await laptop.replica.change(Submit(T, SPEC))
    async with running(world):
        invitation = (await nas.invitations.create()).command
        question = await ask(laptop, invitation)
        await admit_invited(laptop, "stranger")
        with pytest.raises(Conflict, match="have just changed"):
            await ask(laptop, invitation, question.confirm)
    assert belongs(laptop) == ALONE


async def test_node_that_waits_outside_a_locked_cluster_takes_an_invitation(world: World) -> None:
    nas = await lock(await world.node("n", GROWN))
    new = SiteNode(world.site, "w", membership=None, invited_by=[nas.api_address])
    search = asyncio.create_task(new.bootstrap.run())
    await until(lambda: "join.locked" in new.bootstrap.waiting_for)
    with pytest.raises(Forbidden, match="code is wrong"):
        await ask(new, f"n/{'0' * 24}")
    joining = asyncio.create_task(ask(new, (await nas.invitations.create()).command))
    assert (await search).cluster_id == GROWN
    await world.start(new)
    await new.local_node.register()
    await new.cluster_merge.import_state()
    assert (await joining).outcome == "joined"


async def test_node_without_a_majority_moves_alone(world: World) -> None:
    nas = await lock(await world.node("n", GROWN))
    laptop, dead = await world.node("l", ALONE), await world.node("d", ALONE)
    await laptop.replica.change(Submit(T, SPEC))
    world.clusters[ALONE].depose()
    async with running(world):
        assert "d stays behind" in await join(laptop, (await nas.invitations.create()).command)
    assert T in nas.replica.state.tasks and dead.me.id not in nas.replica.state.members


async def test_only_an_invitation_leads_back_to_a_former_cluster(world: World) -> None:
    former, node = await world.node("f", GROWN), await world.node("a", ALONE, created_at=9)
    await node.local_node.update_membership(predecessors={GROWN: None})
    async with running(world):
        world.site.locality.is_one_user = True
        assert (await ask(node, "f", (await ask(node, "f")).confirm)).outcome == "code"
        await join(node, (await former.invitations.create()).command)
    assert belongs(node) == GROWN


async def test_machine_that_was_taken_for_dead_is_told_to_join_the_recovered_cluster(world: World) -> None:
    nas = await lock(await world.node("n", ALONE))
    await admit_invited(nas, "x")
    laptop = await lock(await world.node("l", GROWN, created_at=9, was=ALONE))
    await world.announce(laptop)
    nas.cluster_merge._mark_unproven((laptop.local_node.announcement(),))
    assert "`ariacluster join l` on n" in nas.cluster_status.status().problems[-1]


async def test_new_machine_moves_into_a_recovered_cluster_once_that_has_a_leader(world: World) -> None:
    new = (await world.node("n", ALONE, created_at=5)).local_node.announcement()
    recovered = (await world.node("l", GROWN, created_at=9, was=THIRD)).local_node.announcement()
    assert moves_into(new, recovered) and not moves_into(recovered, new)
    advice = to_text(join_advice(new, replace(recovered, standalone=True)))
    assert "ariacluster join" not in advice and "`ariacluster status` on l" in advice


async def test_join_says_what_is_wrong_with_its_target(world: World) -> None:
    node = await world.node("a", ALONE)
    with pytest.raises(NotFound, match="`ariacluster join HOST`"):
        await ask(node)
    with pytest.raises(NotFound, match="No node answers at typo:8000"):
        await ask(node, "typo")
    with pytest.raises(Conflict, match="is this machine"):
        await ask(node, "a")
    with pytest.raises(InvalidInput):
        await ask(node, "ftp://x")
    await world.node("b", ALONE)
    assert (await ask(node)).outcome == (await ask(node, "b")).outcome == "joined"
    await world.node("g", GROWN), await world.node("h", THIRD)
    with pytest.raises(Conflict, match=r"`ariacluster join g` \(g\) and `ariacluster join h`"):
        await ask(node)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (" ", ("", "")),
        ("fd7a:115c::7", ("[fd7a:115c::7]:8000", "")),
        ("nas.tail1234.ts.net.", ("nas.tail1234.ts.net.:8000", "")),
        ("100.64.0.2+[fd00::7]:9000/c0de", ("100.64.0.2:8000+[fd00::7]:9000", "c0de")),
        ("nas", ("nas:8000", "")),
        ("http://nas:9000/", ("nas:9000", "")),
        ("10.0.0.7:8000/c0de", ("10.0.0.7:8000", "c0de")),
        ("ariacluster join '[fd00::7]:8000/c0de' --cluster lab\n", ("[fd00::7]:8000", "c0de")),
        ("ariacluster service install --join nas:8000/c0de", ("nas:8000", "c0de")),
    ],
)
def test_target_may_be_a_pasted_command(text: str, expected: tuple[str, str]) -> None:
    assert parse_join_target(text) == expected
