"""Timeouts and periods of Raft."""

import msgspec


class Timing(msgspec.Struct, frozen=True, kw_only=True):
    """The defaults suit a LAN: there is a new leader about 0.4 s after the old one failed."""

    tick_s: float = 0.5
    """Longest time between two ticks."""
    heartbeat_s: float = 0.125
    idle_heartbeat_s: float = 0.2
    """Heartbeats are most of the work of an idle node. They must still renew the lease in time."""
    idle_after_s: float = 15.0
    """A leader is idle after this long without reads, writes or slow replies."""
    slow_reply_s: float = 0.05
    """With slower replies, as over Wi-Fi, the lease could end between idle heartbeats."""
    learner_slowdown: int = 4
    """Learners get heartbeats this many times less often, and wait this many times longer for them."""
    slow_write_s: float = 0.05
    """A follower whose disk takes longer answers heartbeats without waiting for it."""
    election_s: tuple[float, float] = (0.38, 0.55)
    stagger_s: float = 0.04
    """Time between the candidacies of voters whose leader has closed its connections: enough for one election."""
    quorum_s: float = 0.7
    """A leader steps down if no majority has answered for this long."""
    lease_s: float = 0.3
    """No other leader can be elected for this long after a majority was reached: less than `election_s[0]`, as clocks drift."""
