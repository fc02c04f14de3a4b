"""Timeouts and periods of Raft."""

from collections import deque

import msgspec


class Timing(msgspec.Struct, frozen=True, kw_only=True):
    """The timeouts and periods of Raft. The defaults suit a LAN: there is a new leader about 0.4 s after the old one failed."""

    tick_s: float = 0.5
    """Longest time between two ticks."""
    heartbeat_s: float = 0.125
    idle_heartbeat_s: float = 0.2
    """Time between the heartbeats of an idle leader.

    It is longer than `heartbeat_s`, because heartbeats are most of an idle node's work. It must still renew the lease in
    time.
    """
    idle_after_s: float = 15.0
    """A leader is idle after this long without reads, writes or slow replies."""
    slow_reply_s: float = 0.05
    """A reply that takes longer than this keeps the leader from becoming idle.

    With slow replies, as over Wi-Fi, the lease could end between two idle heartbeats.
    """
    learner_slowdown: int = 4
    """Learners get heartbeats this many times less often, and wait this many times longer for them."""
    batch_slowdown: int = 2
    """Learners get new entries in one batch for this many heartbeats."""
    expedite_s: float = 1.0
    """For this long after a request or `expedite`, a learner gets each new entry at once instead of in a batch."""
    slow_write_s: float = 0.05
    """If a follower's disk write takes longer than this, the follower answers heartbeats without waiting for the write."""
    election_s: tuple[float, float] = (0.38, 0.55)
    """The range of the random election timeout."""
    stagger_s: float = 0.04
    """Time between the candidacies of two voters after the leader has closed its connections. It is enough for one election."""
    quorum_s: float = 0.7
    """A leader steps down if no majority has answered for this long."""
    lease_s: float = 0.3
    """Time after a heartbeat that a majority has acknowledged in which no other leader can be elected.

    It is less than the shortest election timeout, because clocks drift.
    """


UNREST_S = 60.0
"""Seconds for which a timeout of a leader or an election is remembered."""

NORMAL_TIMEOUTS = 2
"""So many timeouts in `UNREST_S` can come from one dead leader and a split vote."""

MAX_STRETCH = 8


class TimeoutStretch:
    """Makes the timeouts of elections longer while they keep expiring. Times are monotonic seconds.

    On overloaded machines, the normal timeouts depose each leader at once, and each election adds to the load. Longer
    timeouts are always safe, because the lease doesn't grow with them.
    """

    def __init__(self) -> None:
        self._timeouts: deque[float] = deque(maxlen=NORMAL_TIMEOUTS + MAX_STRETCH)

    def note_timeout(self, now: float) -> None:
        """Record that a leader, a majority or an election has not answered in time."""
        self._timeouts.append(now)

    def factor(self, now: float) -> int:
        """Return the factor for the timeouts, which doubles with each recent one that is not normal."""
        recent = sum(now - at < UNREST_S for at in self._timeouts)
        return min(MAX_STRETCH, 1 << max(0, recent - NORMAL_TIMEOUTS))
