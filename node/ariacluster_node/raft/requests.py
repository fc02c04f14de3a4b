"""Requests to the core: commands, voter changes and linearizable reads. Followers forward them to the leader.

The library's private attributes are accessed as `self.__name`: see `node_base`.
"""

from collections.abc import Collection
from functools import partial
from typing import Any

from pysyncobj import FAIL_REASON
from pysyncobj.node import Node
from pysyncobj.syncobj import _COMMAND_TYPE

from ariacluster_node.raft import voter_configuration
from ariacluster_node.raft.compaction import Compaction
from ariacluster_node.raft.core_interfaces import CoreContext, Outcome
from ariacluster_node.raft.node_base import REGULAR
from ariacluster_node.raft.pysyncobj_patch import now
from ariacluster_node.raft.transport.messages import (
    ForwardProposal,
    ForwardProposalReply,
    ReadIndexReply,
    ReadIndexRequest,
    TimeoutNow,
)

_DISK_FULL = 20
"""A reason besides those of the library: the change needs the vote of a node that can't write its log."""

_OUTCOMES = {
    _DISK_FULL: Outcome.DISK_FULL,
    FAIL_REASON.SUCCESS: Outcome.DONE,
    FAIL_REASON.QUEUE_FULL: Outcome.FULL,
    FAIL_REASON.MISSING_LEADER: Outcome.NOT_TAKEN,
    FAIL_REASON.NOT_LEADER: Outcome.NOT_TAKEN,
    FAIL_REASON.DISCARDED: Outcome.NOT_TAKEN,  # another entry was committed at its index
    FAIL_REASON.REQUEST_DENIED: Outcome.REFUSED,
}
"""For all other reasons, the outcome is unknown."""


class _SyncObj(Compaction):
    """Requests and their outcomes."""

    def __init__(self, given: CoreContext) -> None:
        self._reads: list[tuple[int, Any]] = []
        """Reads that wait until an index is applied."""
        super().__init__(given)
        # The library counts from 0 after a restart: a late answer to the dead process would settle another command.
        self.__commandsLocalCounter = int(given.random() * 2**48)

    def submit(self, payload: bytes, token: Any) -> None:
        """Propose `payload`. `settle(token, …)` reports the result, unless the leader never responds."""
        if self._blocks_commits():
            self._host.settle(token, Outcome.DISK_FULL, None)
        else:
            self._applyCommand(payload, partial(self._settled, token), _COMMAND_TYPE.REGULAR)

    def _blocks_commits(self) -> bool:
        """Return whether this node can't write its log, and the other voters have no majority without it."""
        if not self.__raftLog.is_full:
            return False
        voters = self._configurations.latest.voters
        others = sum(node.id in voters for node in self.__connectedNodes)
        return self._me in voters and others < voter_configuration.majority(voters)

    def change(self, voters: Collection[str], token: Any) -> None:
        """On the leader: set the voters, adding or removing one node."""
        command = voter_configuration.encode(voters)
        if not self._isLeader():
            self._host.settle(token, Outcome.NOT_TAKEN, None)
        elif self.__raftLog.is_full:
            # The new voters might need this node for a majority, and no further change could be committed to undo that.
            self._host.settle(token, Outcome.DISK_FULL, None)
        else:
            self._applyCommand(command, partial(self._settled, token), _COMMAND_TYPE.MEMBERSHIP)

    def read(self, token: Any) -> None:
        """Settle once everything is applied here that was committed anywhere before this call (§6.4)."""
        if self._isLeader():
            index = self._safe_index()
            if index:
                self._reads.append((index, token))
            else:
                self._host.settle(token, Outcome.NOT_TAKEN, None)
            return
        request = self._number()
        if self.__raftLeader is not None and self._links.send(self.__raftLeader.id, ReadIndexRequest(request)):
            self._pending_requests[request] = token
        else:
            self._host.settle(token, Outcome.NOT_TAKEN, None)

    def may_read_at(self, applied: int) -> bool:
        """Return whether a state with the entries up to `applied` is current, so that `read` is not needed.

        Any thread may call this. The lease is checked first: while it holds, no other node commits.
        """
        self._active_at = now()
        return now() < self.lease_until and self.__noopIDx <= self.__raftCommitIndex <= applied

    def _settled(self, token: Any, _: Any, reason: int) -> None:
        outcome = _OUTCOMES.get(reason, Outcome.UNKNOWN)
        self._host.settle(token, outcome, self._refusal if outcome is Outcome.REFUSED else None)

    def _send_message(self, node: Node, message: dict[str, Any]) -> None:
        match message["type"]:
            case "request_vote" if self.__raftLog.is_vote_saved:
                self._links.send(node.id, self._request_votes(pre=False))
            case "timeout_now":
                self._links.send(node.id, TimeoutNow(message["term"]))
            case "apply_command":
                request = message["request_id"]
                if not self._links.send(node.id, ForwardProposal(request, message["command"])):
                    self.__commandsWaitingReply.pop(request)(None, FAIL_REASON.NOT_LEADER)
            case "apply_command_response":
                request, error = message["request_id"], message.get("error", 0)
                answer = ForwardProposalReply(request, message.get("log_idx", 0), message.get("log_term", 0), error)
                self._links.send(node.id, answer)

    def _on_forward_proposal(self, node: Node, request: ForwardProposal) -> None:
        # Only the leader changes the voters, and it accepts only commands that it can apply.
        if request.command[:1] != REGULAR or not self._host.supports(request.command[1:]):
            self._links.send(node.id, ForwardProposalReply(request.request, error=FAIL_REASON.REQUEST_DENIED))
            return
        if self._blocks_commits():
            self._links.send(node.id, ForwardProposalReply(request.request, error=_DISK_FULL))
            return
        super().__onMessageReceived(
            node, {"type": "apply_command", "command": request.command, "request_id": request.request}
        )

    def _on_forward_proposal_reply(self, node: Node, reply: ForwardProposalReply) -> None:
        message = {"type": "apply_command_response", "request_id": reply.request}
        if reply.index:
            message |= {"log_idx": reply.index, "log_term": reply.term}
        else:
            message |= {"error": reply.error or FAIL_REASON.UNKNOWN_OUTCOME}
        super().__onMessageReceived(node, message)

    def _number(self) -> int:
        self.__commandsLocalCounter += 1
        return int(self.__commandsLocalCounter)

    def _safe_index(self) -> int:
        """Return the index that a read must wait for; 0 while the leadership is not confirmed (§6.4)."""
        self._active_at = now()
        sure = self._isLeader() and now() < self._lease() and self.__raftCommitIndex >= self.__noopIDx
        return int(self.__raftCommitIndex) if sure else 0

    def _on_read_index_request(self, node: Node, request: ReadIndexRequest) -> None:
        self._links.send(node.id, ReadIndexReply(request.request, self._safe_index()))

    def _on_read_index_reply(self, node: Node, reply: ReadIndexReply) -> None:
        token = self._pending_requests.pop(reply.request, None)
        if token is None:
            return
        if reply.index:
            self._reads.append((reply.index, token))
        else:
            self._host.settle(token, Outcome.NOT_TAKEN, None)

    def _answer_reads(self) -> None:
        applied = self.__raftLastApplied
        due = [token for index, token in self._reads if index <= applied]
        if due:
            self._reads = [(index, token) for index, token in self._reads if index > applied]
            for token in due:
                self._host.settle(token, Outcome.DONE, None)


Requests = _SyncObj
