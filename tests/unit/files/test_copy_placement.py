"""Where finished files should end up, and what the commands about them do."""

from typing import Any

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FileEntry, Result, TaskSpec, TaskState
from ariacluster_node.files import copy_placement
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Complete,
    DropLocation,
    MarkLost,
    Pause,
    Retry,
    Start,
    Submit,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.state.delivery_rules import parse_rules, with_defaults
from tests.support.models.delivery import LINK, DeliveryModel

BIG = {"tags": {"disk": "big"}}
SHARED = {"folder_markers": ("folder-1",)}


@pytest.mark.parametrize(
    ("wish", "expected"),
    [
        ({}, "a"),
        ({"deliver_to": "b"}, "b"),
        ({"deliver_to": "disk=big"}, "cd"),
        ({"deliver_to": "disk=gone"}, "a"),
        ({"deliver_to": "all"}, "abcd"),
        ({"copies": "all"}, "abcd"),
        ({"copies": 2}, "ab"),
        ({"copies": 9}, "abcd"),
        ({"deliver_to": "c", "copies": 2}, "ac"),
        ({"deliver_to": "disk=big", "copies": 2}, "cd"),
    ],
)
def test_files_end_up_where_requested(wish: dict[str, Any], expected: str) -> None:
    model = DeliveryModel("abcdw", c=BIG, d=BIG, w={"witness": True})
    model.download(**wish)
    model.settle()
    assert model.stored_on() == expected
    assert list(model.state.tasks) == ["t"]


def test_copy_of_lost_node_is_replaced() -> None:
    model = DeliveryModel("abc")
    model.download(copies=2)
    model.settle()
    model.apply(MarkLost("a", 1))
    model.settle()
    assert model.stored_on() == "abc"


def test_copy_goes_to_node_with_room() -> None:
    model = DeliveryModel("abcd")
    model.download(copies=3)
    assert [member.id for member in copy_placement.plan(model.state, model.task, {"b": 6, "c": 7}).copy_to] == ["c"]


def test_canceled_copy_is_made_elsewhere() -> None:
    model = DeliveryModel("abc")
    model.download(copies=2)
    model.apply(*model.decide())
    model.apply(Cancel(model.state.copies_of("t")[0].id))
    model.settle()
    assert model.stored_on() == "ac"


@pytest.mark.parametrize(
    ("wish", "expected"), [({"deliver_to": "b"}, "a"), ({"copies": 2}, "ac"), ({"copies": "all"}, "ac")]
)
def test_shared_folder_is_one_copy(wish: dict[str, Any], expected: str) -> None:
    model = DeliveryModel("abc", a=SHARED, b=SHARED)
    model.download(**wish)
    model.settle()
    assert model.stored_on() == expected


def test_copies_follow_download_only_while_it_runs() -> None:
    model = DeliveryModel("abc")
    model.apply(Submit("t", TaskSpec(urls=LINK, copies="all")), Assign("t", 1, "a", ""), Start("t", 1, 10**9))
    model.apply(*model.decide())
    assert [copy.spec.node for copy in model.state.copies_of("t")] == ["b", "c"]
    model.apply(Pause("t"))
    model.apply(*model.decide())
    assert list(model.state.tasks) == ["t"]


@pytest.mark.parametrize(("length", "node", "path"), [(7, "b", "f.1"), (6, "a", "f")])
def test_move_takes_effect_only_if_all_bytes_arrived(length: int, node: str, path: str) -> None:
    model = DeliveryModel("ab")
    model.download(deliver_to="a")
    model.apply(Submit("copy", copy_placement.copy_spec(model.task, "b", move=True)), Assign("copy", 1, "b", ""))
    model.disks["b"].add("copy")
    model.apply(Complete("copy", 1, Result(total_bytes=length, file_count=1, files=(FileEntry("f.1", length),))))
    assert (model.state.history.entries[-1].kind is Kind.TASK_COPIED) == (node == "b")
    model.settle()
    assert model.task.result is not None
    assert (model.stored_on(), model.task.node, model.task.result.files[0].path) == (node, node, path)


def test_useless_copies_are_refused() -> None:
    model = DeliveryModel("abw", w={"witness": True})
    model.download()
    submits = [
        Submit(f"copy{number}", copy_placement.copy_spec(model.task, node)) for number, node in enumerate("awbb")
    ]
    assert model.apply(*submits) == ["conflict", "conflict", None, "conflict"]


def test_last_location_is_kept() -> None:
    model = DeliveryModel("ab")
    model.download(copies=2)
    model.settle()
    drops = [DropLocation("t", place.key, delete=True) for place in model.task.locations]
    assert model.apply(*drops) == [None, "conflict"]


def test_completed_task_can_be_retried_once_its_node_is_removed() -> None:
    model = DeliveryModel("ab")
    model.download()
    assert model.apply(Retry("t"), Unregister("a"), Retry("t")) == ["invalid_transition", None, None]
    assert (model.task.state, model.task.result) == (TaskState.PENDING, None)


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [({}, "duplicate"), ({"node": "a"}, "duplicate"), ({"node": "b"}, None), ({"deliver_to": "b"}, None), (BIG, None)],
)
def test_same_link_is_accepted_for_another_node(fields: dict[str, Any], refusal: str | None) -> None:
    model = DeliveryModel("ab", b=BIG)
    model.download()
    assert model.apply(Submit("again", TaskSpec(urls=LINK, **fields), reject_duplicate=True)) == [refusal]
    assert refusal or model.state.tasks["again"].source == "t"


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"tags": {"kind": "film"}}, ("disk=big", None)),
        ({"prefer_tags": {"kind": "backup"}}, (None, 2)),
        ({"tags": {"kind": "backup"}, "copies": 3}, (None, 3)),
        ({"tags": {"kind": "other"}}, ("b", None)),
    ],
)
def test_first_matching_rule_replaces_the_default(fields: dict[str, Any], expected: object) -> None:
    model = DeliveryModel("ab")
    rules = "kind=film: disk=big, kind=backup: 2, kind=film: all"
    model.apply(UpdateSettings(ClusterSettings(deliver_to="b", delivery_rules=rules)))
    spec = with_defaults(TaskSpec(urls=LINK, **fields), model.state)
    assert (spec.deliver_to, spec.copies) == expected


@pytest.mark.parametrize("text", ["film: nas", "kind=film", "kind=film: nas pi"])
def test_malformed_rule_is_refused(text: str) -> None:
    with pytest.raises(InvalidInput):
        parse_rules(text)
