"""Whichever nodes die and return, files are neither lost while a copy lives, nor resurrected after a delete."""

from hypothesis import given, settings
from hypothesis import strategies as st

from ariacluster.domain.task import Copies
from ariacluster_node.state import snapshot
from ariacluster_node.state.commands import Command, MarkLost, Register, Remove, Unregister
from ariacluster_node.state.file_locations import locations_of
from tests.support.models.delivery import DeliveryModel

NODES = "abcd"
EVENTS = ("decide", "work", "work", "arrive", "arrive", "settle", "die", "return", "forget", "copy", "move", "restart")
STEPS = st.lists(st.tuples(st.sampled_from(EVENTS), st.sampled_from(NODES)), min_size=5, max_size=40)


def run(model: DeliveryModel, steps: list[tuple[str, str]], in_flight: list[Command]) -> None:
    """Decisions and reports reach the log late and out of order."""
    for event, node in steps:
        exists = "t" in model.state.tasks
        match event:
            case "decide":
                in_flight += model.decide()
            case "work" if node in model.online():
                in_flight += model.work(node)
            case "arrive" if in_flight:
                model.apply(in_flight.pop(NODES.index(node) % len(in_flight)))
            case "settle":
                model.settle()
            case "die":
                model.apply(MarkLost(node, 1))
            case "return":
                model.apply(Register(model.members[node]), MarkLost(node, 0))
            case "forget":
                model.apply(Unregister(node))
            case "copy" | "move" if exists:
                model.apply(model.new_copy(node, move=event == "move"))
            case "restart":
                model.state = snapshot.restore(snapshot.parts(snapshot.take(model.state)))
        if exists:
            known = locations_of(model.task)
            assert known
            assert all(place.key in model.disks[place.node] for place in known), "a listed copy was deleted"


def heal(model: DeliveryModel, in_flight: list[Command]) -> None:
    model.apply(*in_flight)
    run(model, [("return", node) for node in NODES], [])
    model.settle()


@settings(max_examples=300)
@given(st.sampled_from([None, "b", "all"]), st.sampled_from([None, 2, 3, "all"]), STEPS)
def test_files_survive_and_reach_their_nodes(
    deliver_to: str | None, copies: Copies | None, steps: list[tuple[str, str]]
) -> None:
    model, in_flight = DeliveryModel(NODES), list[Command]()
    model.download(deliver_to=deliver_to, copies=copies)
    run(model, steps, in_flight)
    wanted = len(NODES) if copies == "all" else copies or 1
    for node in NODES:
        model.settle()
        if live := [place for place in locations_of(model.task) if place.node in model.online()]:
            assert len(live) >= min(wanted, len(model.online())), "a lost copy was not replaced"
        model.apply(MarkLost(node, 1))
    heal(model, in_flight)
    assert model.stored_on() == "".join(sorted({place.node for place in locations_of(model.task)}))
    assert len(model.stored_on()) >= wanted
    assert model.task.spec.deliver_to is None or "b" in model.stored_on()


@settings(max_examples=300)
@given(st.sampled_from([None, "b", "all"]), st.sampled_from([None, 2, 3]), STEPS, STEPS)
def test_deleted_files_stay_deleted(
    deliver_to: str | None, copies: int | None, before: list[tuple[str, str]], after: list[tuple[str, str]]
) -> None:
    model, in_flight = DeliveryModel(NODES), list[Command]()
    model.download(deliver_to=deliver_to, copies=copies)
    run(model, before, in_flight)
    model.apply(Remove("t", data=True))
    run(model, after, in_flight)
    heal(model, in_flight)
    assert (model.stored_on(), model.state.tasks) == ("", {})
