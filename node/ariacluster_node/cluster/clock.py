"""The cluster's time. Deadlines are stored as times, so a machine with a wrong clock would delay the tasks of all others."""

from collections.abc import Collection

from ariacluster.messages import message
from ariacluster.units import format_wait
from ariacluster_node.state.handlers.cluster_handlers import MAX_SKEW_MS
from ariacluster_node.system.clock import MachineClock

CONFIRMATION_S = 3.0
"""Seconds for which most clocks must show another time: a report may be from before its node's clock was set."""


class ClusterClock:
    """Implements `Clock`: the time that the nodes last agreed on, plus the time that has passed since. Setting a
    machine's clock changes nothing until most nodes have the new time.

    Every clock is kept as its offset (ms) from this machine's boot time, which stays the same while nobody sets that clock.
    """

    def __init__(self, machine: MachineClock) -> None:
        self._machine = machine
        self._clocks: dict[str, int] = {}  # of the other nodes' machines
        self._agreed_times: dict[str, int] = {}  # what the other nodes take for the cluster's time
        self._offset = self._own_offset()
        self._outvoted_since: float | None = None
        self.is_agreed = False
        """Until then, `now` continues from the machine's time at the start."""

    def now(self) -> int:
        return self._machine.boot_time() + self._offset

    def monotonic(self) -> float:
        return self._machine.monotonic()

    def machine_now(self) -> int:
        """Return this machine's time, in ms."""
        return self._machine.now()

    @property
    def is_confirmed(self) -> bool:
        """Return whether this machine's clock was compared with others, and all of them are right."""
        return self.is_agreed and bool(self._clocks) and not self.wrong_clocks("")

    def compare(self, node: str, time: int, agreed_time: int = 0) -> None:
        """Note what another node's clock shows now, and its `now` if it `is_agreed`. Both in ms."""
        boot_time = self._machine.boot_time()
        self._clocks[node] = time - boot_time
        if agreed_time:
            self._agreed_times[node] = agreed_time - boot_time
        else:
            self._agreed_times.pop(node, None)

    def correct(self, members: Collection[str], leader: str | None) -> None:
        """Adopt the time that most `members` have, which include this node. If there is none, stay with a time that was agreed
        before, preferably the leader's. If there is none either, the leader's clock decides."""
        self._clocks = {node: offset for node, offset in self._clocks.items() if node in members}
        self._agreed_times = {node: offset for node, offset in self._agreed_times.items() if node in members}
        own = self._own_offset()
        clocks = sorted([own, *self._clocks.values()])
        median = clocks[len(clocks) // 2]
        has_majority = 2 * sum(abs(offset - median) <= MAX_SKEW_MS for offset in clocks) > len(members)
        if has_majority and self.is_agreed and len(members) > 1 and abs(median - self._offset) > MAX_SKEW_MS:
            self._outvoted_since = self._outvoted_since or self.monotonic()
            if self.monotonic() - self._outvoted_since < CONFIRMATION_S:
                return
        self._outvoted_since = None
        if has_majority:
            offset = median
        elif leader in self._agreed_times:
            offset = self._agreed_times[leader]
        elif self.is_agreed:
            offset = self._offset
        elif self._agreed_times:
            offset = min(self._agreed_times.values())
        elif len(clocks) == len(members):
            offset = self._clocks.get(leader or "", own)
        else:
            return
        # Reports are delayed by the network, so this machine's clock is more exact if it is about right.
        self._offset = own if abs(own - offset) <= MAX_SKEW_MS else offset
        self.is_agreed = True

    def wrong_clocks(self, me: str) -> dict[str, int]:
        """Return by how many ms the clocks of nodes are ahead of the cluster's time, for those that are wrong."""
        clocks = self._clocks | {me: self._own_offset()} if self._clocks and self.is_agreed else {}
        return {node: error for node, offset in clocks.items() if abs(error := offset - self._offset) > MAX_SKEW_MS}

    def _own_offset(self) -> int:
        return self._machine.now() - self._machine.boot_time()


def describe_error(node_name: str, ahead_ms: int) -> str:
    """Return a message about a wrong clock."""
    code = "cluster.clock_ahead" if ahead_ms > 0 else "cluster.clock_behind"
    return message(code, node=node_name, time=format_wait(abs(ahead_ms) / 1000))
