"""History queries and subscriptions."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.event_kinds import Kind
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_node.state import proposals
from ariacluster_node.state.commands import Assign, RecordLeader, Submit
from ariacluster_node.state.history import Entry, Note
from tests.support.fakes.site import SPEC, FakeSite, SiteNode

A, B = "a" * 16, "b" * 16


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("mn")


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["n"]


async def test_entries_are_newest_first_and_filtered(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC), Submit(B, SPEC))
    await site.commit(Assign(A, 1, node.me.id, "n: free"), Assign(B, 1, site.nodes["m"].me.id, "m: free"))
    ask = node.services.history.query
    whole = ask()
    assert [entry.seq for entry in whole] == [7, 6, 5, 4, 3, 2, 1]
    assert [entry.kind for entry in ask(limit=1)] == ["task_assigned"]
    assert [entry.seq for entry in ask(before=4, limit=2)] == [3, 2]
    assert ask(before=1) == [] and ask(before=99) == whole
    assert [entry.seq for entry in ask(task=A)] == [6, 4]
    assert [entry.seq for entry in ask(task="b")] == [7, 5]
    assert [entry.seq for entry in ask(node="n")] == [entry.seq for entry in ask(node=node.me.id)] == [6, 2]
    assert [entry.seq for entry in ask(kinds=["node_joined"])] == [2, 1]
    with pytest.raises(InvalidInput, match="download_submitted") as caught:
        ask(kinds=["node_joined", "nonsense"])
    assert caught.value.field == "kind"
    assert site.nodes["m"].services.history.query() == whole, "the same on every node"


async def test_reader_gets_later_entries_or_learns_of_gap(site: FakeSite, node: SiteNode) -> None:
    history_service = node.services.history
    assert history_service.newest == 3
    assert [entry.seq for entry in history_service.since(1) or ()] == [2, 3]
    assert (history_service.since(3), history_service.since(4), history_service.since(-1)) == ([], None, None)
    node.replica.state.history.entries.popleft()
    assert history_service.since(0) is None


async def test_new_entries_are_passed_once(site: FakeSite, node: SiteNode) -> None:
    known: list[Entry] = []
    end = node.services.history.watch(known.extend)
    await site.commit(Submit(A, SPEC))
    await site.commit(RecordLeader(node.me.id, 0))
    assert [entry.kind for entry in known] == [Kind.TASK_SUBMITTED]
    await site.commit(RecordLeader(node.me.id, 3))
    assert [entry.seq for entry in known] == [4, 5]
    end()
    await site.commit(RecordLeader(node.me.id, 4))
    assert len(known) == 2


async def test_missed_entries_follow_after_snapshot(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC))
    known: list[Entry] = []
    node.services.history.watch(known.extend)
    leader = site.nodes["m"].replica
    for term in range(1, 4):
        await site.leader().replica.propose([RecordLeader(node.me.id, term)])
    await site.settled()
    before = len(known)
    node.replica.load(site.nodes["m"].replica.snapshot()())()
    assert len(known) == before, "nothing that it knew already"
    late = FakeSite()
    [other] = await late.up("x")
    received: list[Entry] = []
    other.services.history.watch(received.extend)
    other.replica.load(leader.snapshot()())()
    assert [entry.seq for entry in received] == [3, 4, 5, 6, 7], "only newer entries"
    other.replica.clear()
    assert len(received) == 5, "another cluster's history starts over"


async def test_entry_names_client(site: FakeSite, node: SiteNode) -> None:
    token = proposals.CLIENT.set("192.0.2.9")
    await node.replica.change(Submit(A, SPEC))
    proposals.CLIENT.reset(token)
    await node.replica.change(Submit(B, SPEC))
    assert [entry.requested_by for entry in node.services.history.query(limit=2)] == ["", "192.0.2.9"]


async def test_tasks_that_share_an_entry_each_have_a_history(site: FakeSite, node: SiteNode) -> None:
    ids = [f"{number:016x}" for number in range(1, 10)]
    await site.commit(*(Submit(one, replace(SPEC, out=one + "x" * 200)) for one in ids))
    await site.commit(*(Assign(one, 1, node.me.id, "n: free") for one in ids[::2]))
    assigned, submitted = node.services.history.query(task=ids[4])
    assert (assigned.kind, assigned.task, assigned.count) == ("task_assigned", ids[4], 1)
    assert submitted.task_name == f"{ids[4]}{'x' * 103}…"
    assert [entry.kind for entry in node.services.history.query(task=ids[5])] == ["task_submitted"]


@pytest.mark.parametrize(("reasons", "shown"), [("xxxxx", "x."), ("xyyyy", "one of 5 downloads")])
async def test_history_of_a_task_has_neither_name_nor_reason_of_another(
    site: FakeSite, reasons: str, shown: str
) -> None:
    node, ids = site.leader(), [str(number) * 16 for number in range(1, 6)]
    await site.commit(*(Submit(one, replace(SPEC, out=f"{one[0]}.iso")) for one in ids))
    state = node.replica.state
    notes = [Note(Kind.TASK_FAILED, state.tasks[one], detail=reason) for one, reason in zip(ids, reasons, strict=True)]
    state.history.append(notes, at=0, requested_by="", node_name_of=str)
    assert node.services.history.query(task=ids[0])[0].text == "1.iso failed: x."
    assert node.services.history.query(task=ids[2])[0].text.startswith(f"3.iso failed: {shown}")


async def test_changed_settings_are_named_by_their_labels(site: FakeSite) -> None:
    services = site.leader().services
    await services.cluster_settings.change(SettingsPatch(slow_mode="on", slow_hours="08:00-09:00"))
    assert services.history.query()[0].text == (
        "Settings were changed: “Slow mode” is now on; “Weekly schedule” is now 08:00-09:00."
    )


async def test_setting_without_a_shown_value_is_a_sentence(site: FakeSite) -> None:
    services = site.leader().services
    await services.cluster_settings.change(SettingsPatch(origin_limits={"a.example": 2}))
    assert services.history.query()[0].text.endswith("“Servers with their own limit” has a new value.")


async def test_event_about_settings_has_no_secret_and_the_kinds_of_users(site: FakeSite) -> None:
    services = site.leader().services
    patch = SettingsPatch(notify="https://example.org/secret", notify_on="download_failed,task_lost")
    assert (await services.cluster_settings.change(patch)).notify_on == "task_failed,task_lost"
    text = services.history.query()[0].text
    assert text.endswith("is now download_failed,download_lost.") and "https" not in text
