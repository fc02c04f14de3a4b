"""The event history in the cluster state, and its messages."""

import pytest

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FailureKind, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.aria2.interface import Download
from ariacluster_node.events.history_query import event_message, history_entry
from ariacluster_node.state import history
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    Drain,
    Fail,
    HandoffDone,
    ImportCluster,
    MarkLost,
    Pause,
    Proposal,
    RecordLeader,
    Register,
    Release,
    ReleaseVote,
    Relink,
    Remove,
    Resume,
    Retry,
    SetFileInfo,
    SetNodeLimits,
    Start,
    Submit,
    Undrain,
    Unregister,
    UpdateSettings,
    Withdraw,
)
from ariacluster_node.state.history import Entry
from ariacluster_node.state.log_codec import decode_snapshot, encode_snapshot
from ariacluster_node.state.snapshot import parts, restore, take
from ariacluster_node.state.state_machine import apply
from ariacluster_node.worker.attempt_results import takeover_event

SPEC = TaskSpec(urls=("http://one/file.iso",))
ANN = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002")
BOB = Member(id="b", name="bob", address="192.0.2.2", port=8000, raft_address="192.0.2.2:8002")


class Recorder:
    """A cluster state, and the history entries that each proposal adds."""

    def __init__(self, *commands: Command) -> None:
        self.state = ClusterState()
        self.count = 0
        self(*commands)

    def __call__(self, *commands: Command, requested_by: str = "", at: int = 5) -> list[str]:
        self.count += 1
        applied = apply(
            self.state, Proposal(id=f"p{self.count}", at=at, node="a", requested_by=requested_by, commands=commands)
        )
        return [to_text(event_message(entry)) for entry in applied.events]


def test_task_lifecycle_is_recorded() -> None:
    known = Recorder(Register(ANN), Register(BOB))
    assert known(Submit("t", SPEC)) == ["file.iso was added."]
    assert known(SetFileInfo("t", 700), Assign("t", 1, "a", "ann was chosen by a user."), HandoffDone("t", 1)) == [
        "file.iso was assigned: ann was chosen by a user."
    ]
    assert known(Start("t", 1), Start("t", 1, 900)) == ["ann started downloading file.iso."]
    assert known(Fail("t", 1, FailureKind.ORIGIN, 2, "Too slow.", 0.5)) == [
        "file.iso failed on ann and will be retried: Too slow."
    ]
    known(Assign("t", 2, "b", "bob: free"), Start("t", 2))
    assert known(Release("t", 2, "Released: bob has not responded for 21 s.", 21_000)) == [
        "file.iso went from bob back to the queue: Released: bob has not responded for 21 s."
    ]
    assert known(Assign("t", 3, "a", "ann"), Release("t", 3, "Released: busy.", only_if_idle=True))[1:] == [
        "file.iso went from ann back to the queue: Released: busy."
    ]
    assert known(Pause("t"), Resume("t"), Relink("t", ("http://two/other.iso",))) == [
        "file.iso was paused.",
        "file.iso was resumed.",
        "other.iso got a new link.",
    ]
    assert known(Cancel("t"), Retry("t"), Pause("gone")) == ["other.iso was canceled.", "other.iso will be retried."]
    done = (Assign("t", 4, "b", "bob"), Complete("t", 4, Result(total_bytes=1, file_count=1)), Remove("t"))
    assert known(*done)[1:] == ["bob downloaded other.iso.", "other.iso was removed."]
    permanent = (Submit("u", SPEC), Assign("u", 1, "a", "ann"), Fail("u", 1, FailureKind.LINK, 3, "Gone.", 0.5))
    assert known(*permanent)[2:] == ["file.iso failed: Gone."]


def test_membership_changes_are_recorded() -> None:
    known = Recorder(Register(ANN))
    assert known(Register(BOB)) == ["bob joined the cluster."]
    assert known(Register(BOB), MarkLost("b", 0), Undrain("b"), UpdateSettings(ClusterSettings())) == [], "no change"
    assert known(MarkLost("b", 3)) == ["bob is offline."]
    assert known(MarkLost("b", 0), Drain("b", 9), Undrain("b"), SetNodeLimits("b", NodeLimits(slots=3))) == [
        "bob is back.",
        "bob is draining.",
        "bob accepts downloads again.",
        "bob has new limits or tags.",
    ]
    assert known(ReleaseVote("b"), Register(BOB), Unregister("b")) == [
        "bob stopped.",
        "bob is back.",
        "bob is no longer in the cluster.",
    ]
    assert known(RecordLeader("a", 7), RecordLeader("a", 7), RecordLeader("a", 6)) == ["ann became leader."]
    assert known(UpdateSettings(ClusterSettings(retry_delay=9, min_free=5))) == [
        "Settings were changed: “Minimum free disk space” is now 5 B; “Wait before the first retry” is now 9 s."
    ]
    assert known(*2 * [ImportCluster("c9", ClusterSettings())]) == [
        "Another cluster has joined this one, with its downloads."
    ]


def test_bulk_events_are_summarized_and_rare_events_kept() -> None:
    known = Recorder(Register(ANN))
    few = [Submit(f"few{n}", SPEC) for n in range(history.MAX_SINGLE_ENTRIES)]
    assert len(known(*few)) == history.MAX_SINGLE_ENTRIES
    many = [Submit(f"t{n:04}", SPEC) for n in range(1234)]
    assert known(*many, RecordLeader("a", 1)) == [
        "1,234 downloads were added, first file.iso.",
        "ann became leader.",
    ]
    [entry] = [entry for entry in known.state.history.entries if entry.count > 1]
    assert (entry.task, entry.count, entry.kind) == ("t0000", 1234, Kind.TASK_SUBMITTED)


def test_requester_is_recorded() -> None:
    known = Recorder(Register(ANN))
    known(Submit("t", SPEC), requested_by="192.0.2.9")
    entry = history_entry(known.state.history.entries[-1])
    assert (entry.requested_by, entry.kind, entry.task, entry.task_name) == (
        "192.0.2.9",
        "task_submitted",
        "t",
        "file.iso",
    )
    assert (entry.node, entry.node_name, entry.seq) == (None, None, 2)


def test_oldest_entries_are_dropped_and_numbering_continues(monkeypatch: pytest.MonkeyPatch) -> None:
    known = Recorder(Register(ANN))
    for term in range(1, history.MAX_ENTRIES + 5):
        known(RecordLeader("a", term))
    entries = known.state.history.entries
    assert (len(entries), entries[0].seq, entries[-1].seq) == (history.MAX_ENTRIES, 6, history.MAX_ENTRIES + 5)
    back = decode_snapshot(list(encode_snapshot(take(known.state))))
    assert list(back.history.entries) == list(entries)
    assert (back.history.seq, back.term) == (known.state.history.seq, known.state.term)
    assert back.history.entries.maxlen == history.MAX_ENTRIES


def test_duplicate_history_part_is_corruption() -> None:
    known = Recorder(Register(ANN), Register(BOB))
    head, *rest = parts(take(known.state))
    with pytest.raises(ValueError, match="duplicated"):
        restore([head, *rest, rest[-1]])
    with pytest.raises(ValueError, match="incomplete"):
        restore([head, *rest[:-1]])


@pytest.mark.parametrize("kind", Kind)
@pytest.mark.parametrize("count", [1, 1000])
def test_every_kind_has_a_message(kind: Kind, count: int) -> None:
    text = to_text(event_message(Entry(1, 5, kind, "t" * 16, "{name}", "n" * 8, "nas", "", count, "why. ")))
    assert text[0].isupper() or text.startswith(("{name}", "nas", "1,000"))
    assert text.endswith(".") and ".." not in text and " ." not in text
    if count > 1 and kind.startswith("task_"):
        assert "1,000" in text


def test_long_text_is_truncated() -> None:
    known = Recorder(Register(ANN), Submit("t", TaskSpec(urls=("http://one/" + "x" * 500,))))
    known(Assign("t", 1, "a", "y" * 1000))
    entry = known.state.history.entries[-1]
    assert (len(entry.name), len(entry.detail)) == (history.MAX_NAME_CHARS, history.MAX_DETAIL_CHARS)


def test_password_in_a_link_is_not_used_as_a_name() -> None:
    known = Recorder(Register(ANN))
    assert known(Submit("t", TaskSpec(urls=("http://me:secret@one/",)))) == ["one was added."]


@pytest.mark.parametrize(
    ("adopted_bytes", "completed", "sentence"),
    [
        (619, 700, "file.iso continued on bob at 61 %."),
        (619, 500, "file.iso continued on bob at 50 %."),
        (0, 700, "file.iso started over on bob, because ann was not available."),
        (None, 700, "bob took over file.iso."),
    ],
)
def test_takeover_says_what_the_new_attempt_began_with(
    adopted_bytes: int | None, completed: int, sentence: str
) -> None:
    known = Recorder(Register(ANN), Register(BOB), Submit("t", SPEC), Assign("t", 1, "a", ""), Start("t", 1))
    known(Release("t", 1, ""), Assign("t", 2, "b", "", transfer=True))
    download = Download(gid="t", status="active", total=1000, completed=completed)
    assert known(takeover_event(known.state, known.state.tasks["t"], adopted_bytes, download)) == [sentence]


def test_download_that_gives_up_its_bytes_has_a_failed_attempt() -> None:
    known = Recorder(Register(ANN), Submit("t", SPEC), Assign("t", 1, "a", ""), Start("t", 1))
    known(Withdraw("t", 1, "The file has changed.", discard=True))
    assert known.state.history.entries[-1].kind is Kind.TASK_ATTEMPT_FAILED
