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
"""Our own addition to PySyncObj's `FAIL_REASON` codes: the change needs the vote of a node that can't write its log."""

_OUTCOMES = {
    _DISK_FULL: Outcome.DISK_FULL,
    FAIL_REASON.SUCCESS: Outcome.DONE,
    FAIL_REASON.QUEUE_FULL: Outcome.FULL,
    FAIL_REASON.MISSING_LEADER: Outcome.NOT_TAKEN,
    FAIL_REASON.NOT_LEADER: Outcome.NOT_TAKEN,
    FAIL_REASON.DISCARDED: Outcome.NOT_TAKEN,  # Another entry was committed at the proposal's log index.
    FAIL_REASON.REQUEST_DENIED: Outcome.REFUSED,
}
"""Translates PySyncObj's `FAIL_REASON` codes. Any code that is missing here means `Outcome.UNKNOWN`."""


class _SyncObj(Compaction):
    """The layer of the Raft core that takes proposals, voter changes and reads, and reports their outcomes."""

    def __init__(self, given: CoreContext) -> None:
        self._reads: list[tuple[int, Any]] = []
        """The reads that wait for an entry to be applied: its index, and the caller's token."""
        self._disk_waits: list[tuple[int, Any]] = []
        """The callers that wait for an entry to reach a second disk: its index, and the caller's token."""
        super().__init__(given)
        # Start the request numbers at random. The library starts at 0, so after a restart, a late reply to a request of the
        # previous process would be taken for the reply to a new one.
        self.__commandsLocalCounter = int(given.random() * 2**48)

    def submit(self, payload: bytes, token: Any) -> None:
        """Propose `payload` for the log. `Host.settle` reports the result with `token`, unless the leader never responds."""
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
        """On the leader: propose `voters` as the new voters. They must differ from the current voters by one node."""
        command = voter_configuration.encode(voters)
        if not self._isLeader():
            self._host.settle(token, Outcome.NOT_TAKEN, None)
        elif self.__raftLog.is_full:
            # The new voters might need this node for a majority, and no further change could be committed to undo that.
            self._host.settle(token, Outcome.DISK_FULL, None)
        else:
            self._applyCommand(command, partial(self._settled, token), _COMMAND_TYPE.MEMBERSHIP)

    def read(self, token: Any) -> None:
        """Start a linearizable read (§6.4).

        `Host.settle` gets `token` once this node has applied all that was committed anywhere before this call.
        """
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

    def await_second_disk(self, index: int, token: Any) -> None:
        """Have `Host.settle` get `token` once the committed entry at `index` is on two disks, or no other node can store it."""
        self._disk_waits.append((index, token))

    def _answer_disk_waits(self) -> None:
        waits, self._disk_waits = self._disk_waits, []
        for index, token in waits:
            if self._lacks_second_disk(index):
                self._disk_waits.append((index, token))
            else:
                self._host.settle(token, Outcome.DONE, None)

    def _lacks_second_disk(self, index: int) -> bool:
        if not self._isLeader():
            return self.__raftLog.synced < index
        matches = [progress.match for node, progress in self._progress.items() if node in self.__connectedNodes]
        return max(matches, default=index) < index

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
        self.expedite([node.id])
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
        """Return a new number for a request to the leader."""
        self.__commandsLocalCounter += 1
        return int(self.__commandsLocalCounter)

    def _safe_index(self) -> int:
        """Return the index that a read must wait for; 0 while the leadership is not confirmed (§6.4)."""
        self._active_at = now()
        is_confirmed = self._isLeader() and now() < self._lease() and self.__raftCommitIndex >= self.__noopIDx
        return int(self.__raftCommitIndex) if is_confirmed else 0

    def _on_read_index_request(self, node: Node, request: ReadIndexRequest) -> None:
        self.expedite([node.id])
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
