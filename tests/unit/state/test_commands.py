"""Encoding of commands for the log."""

import msgspec
import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task import MAX_FILES, FileEntry, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.scheduler.decisions import MAX_COMMANDS
from ariacluster_node.scheduler.placement import PREFETCH_TASKS
from ariacluster_node.state import log_codec, state_machine
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    Move,
    Proposal,
    Remove,
    Start,
    Submit,
    TaskCommand,
)
from ariacluster_node.state.handlers import file_handlers, task_handlers


def test_every_command_has_a_handler_and_a_unique_tag() -> None:
    kinds = set(Command.__args__)
    handled = [*task_handlers.HANDLERS, *file_handlers.HANDLERS, *state_machine.HANDLERS]
    assert (kinds, len(kinds)) == (set(handled), len(handled))
    assert set(task_handlers.HANDLERS) <= set(TaskCommand.__args__) <= kinds - (set(state_machine.HANDLERS) - {Submit})
    assert len({msgspec.inspect.type_info(kind).tag for kind in kinds}) == len(kinds)


def test_full_decision_fits_one_log_entry() -> None:
    assert PREFETCH_TASKS < MAX_COMMANDS
    node = "a-rather-long-hostname.example"
    reason = message("placement.chosen", node=node, reasons=[message("placement.capacity", other=node)])
    why = message("placement.moved", node=node, reason=message("placement.disk_full", node=node))
    ids = [f"{n:016x}" for n in range(MAX_COMMANDS)]
    assigns = tuple(Assign(task, 12, "0123456789abcdef", reason, 16, True) for task in ids)
    moves = tuple(Move(task, 12, "0123456789abcdef", why, 16, True, True) for task in ids)
    for commands in (assigns, moves):
        decision = Proposal(id="0" * 16, at=2**42, node="0" * 16, commands=commands)
        assert len(msgspec.msgpack.encode(decision)) < MAX_PROPOSAL_BYTES


def test_full_result_fits_one_log_entry() -> None:
    files = tuple(FileEntry(f"{'directory' * 10}/{'name' * 20}-{n:03}", 2**40) for n in range(MAX_FILES))
    complete = Complete("0" * 16, 7, Result(total_bytes=2**50, file_count=5000, files=files))
    assert (
        len(msgspec.msgpack.encode(Proposal(id="0" * 16, at=2**42, node="0" * 16, commands=(complete,))))
        < MAX_PROPOSAL_BYTES
    )


def test_unknown_command_is_not_decoded() -> None:
    good = Proposal(id="p", at=1, node="a", commands=(Submit("t", TaskSpec(urls=("http://one/f",))), Remove("t")))
    plain = msgspec.to_builtins(good)
    assert msgspec.convert(plain, Proposal) == good
    plain["commands"][0]["type"] = "explode"
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(plain, Proposal)


@pytest.mark.parametrize(
    "command",
    [
        Cancel("half a character \ud800"),
        Start("t", 1, 2**64),
        Cancel(7),
    ],
)
def test_undecodable_command_is_not_proposed(command: Command) -> None:
    with pytest.raises(InvalidInput, match="cannot be stored"):
        log_codec.encode_proposal(Proposal(id="1", at=1, node="a", commands=(command,)))
