"""Keep one time for the whole cluster, so that a machine with a wrong clock doesn't delay the tasks of all others."""

from collections.abc import Collection

from ariacluster.messages import message
from ariacluster.units import format_wait
from ariacluster_node.state.queries.deadlines import MAX_SKEW_MS
from ariacluster_node.system.clock import MachineClock

CONFIRMATION_S = 3.0
"""Seconds for which most clocks must differ from the cluster's time before that time is changed.

The delay is needed because a node's report may have been sent before its clock was set.
"""


class ClusterClock:
    """The cluster's `Clock`: the time that the nodes last agreed on, plus the time that has passed since.

    Setting one machine's clock changes nothing until most nodes have the new time.

    Every clock is kept as its offset (ms) from this machine's `boot_time`. The offset stays the same while nobody sets that
    clock.
    """

    def __init__(self, machine: MachineClock) -> None:
        self._machine = machine
        self._clocks: dict[str, int] = {}
        """The offset of each other machine's system clock, by node id."""
        self._agreed_times: dict[str, int] = {}
        """The offset of what each other node takes for the cluster's time, by node id."""
        self._offset = self._own_offset()
        self._outvoted_since: float | None = None
        """Since when most clocks have differed from the cluster's time (monotonic seconds); None while they don't."""
        self.is_agreed = False
        """Whether this node knows the cluster's time. Until it does, `now` continues from the machine's time at the start."""

    def now(self) -> int:
        """Return the cluster's time, in ms since the epoch."""
        return self._machine.boot_time() + self._offset

    def monotonic(self) -> float:
        """Return this machine's monotonic clock, in seconds."""
        return self._machine.monotonic()

    def boot_time(self) -> int:
        """Return this machine's boot clock, which goes on during a suspend and never jumps, in ms."""
        return self._machine.boot_time()

    def machine_now(self) -> int:
        """Return this machine's time, in ms."""
        return self._machine.now()

    @property
    def is_confirmed(self) -> bool:
        """Whether this node has compared its clock with other nodes' clocks, and all agree with the cluster's time."""
        return self.is_agreed and bool(self._clocks) and not self.wrong_clocks("")

    def compare(self, node: str, time: int, agreed_time: int = 0) -> None:
        """Record the times in another node's report, in ms since the epoch.

        `time` is that machine's system clock. `agreed_time` is what the node takes for the cluster's time, or 0 if it doesn't
        know that yet.
        """
        boot_time = self._machine.boot_time()
        self._clocks[node] = time - boot_time
        if agreed_time:
            self._agreed_times[node] = agreed_time - boot_time
        else:
            self._agreed_times.pop(node, None)

    def correct(self, members: Collection[str], leader: str | None) -> None:
        """Set the cluster's time from the recorded clocks of `members`, which include this node.

        The first of these that exists is used:
        1. The time that a majority of the members' clocks show.
        2. A time that was agreed before: the leader's, this node's own, or the earliest of the other nodes'.
        3. The leader's clock, once all members have reported theirs.
        """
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
        """Return the nodes whose clock is wrong, by id, with the ms by which it is ahead of the cluster's time.

        A clock that is behind has a negative number. `me` is the id under which this node is listed.
        """
        clocks = self._clocks | {me: self._own_offset()} if self._clocks and self.is_agreed else {}
        return {node: error for node, offset in clocks.items() if abs(error := offset - self._offset) > MAX_SKEW_MS}

    def _own_offset(self) -> int:
        return self._machine.now() - self._machine.boot_time()


def describe_error(node_name: str, ahead_ms: int) -> str:
    """Return a message about a wrong clock."""
    code = "cluster.clock_ahead" if ahead_ms > 0 else "cluster.clock_behind"
    return message(code, node=node_name, time=format_wait(abs(ahead_ms) / 1000))
