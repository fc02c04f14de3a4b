"""Replication progress of a follower, as its leader knows it. Names and states follow etcd's raft."""

from collections.abc import Callable

from ariacluster_node.raft.store.snapshots import Outgoing


class Progress:
    """Progress of one follower during one leadership.

    The leader first probes, one message at a time, until the logs match. Then it pipelines entries without waiting for
    replies. A lost message is detected when a later one is rejected.
    """

    def __init__(self, following: int, now: float) -> None:
        """Start by probing at the index `following`, which is that of the first entry to send."""
        self.match = 0
        """The highest index up to which the follower's disk matches the leader's log.

        It decreases only if the follower rejects a probe before that index, because its disk was rolled back.
        """
        self.next = following
        """The index of the next entry to send."""
        self.probing = True
        """Whether the leader is still searching for the index up to which the logs match."""
        self.answered = True
        """While probing: whether the last message was answered, so that another may be sent."""
        self.sent_commit = 0
        """The commit index that the last message has told the follower, limited to the entries sent up to that message."""
        self.probed = 0.0
        """Time of the last probe. Rejections of earlier messages are ignored."""
        self.responded = now
        """Time of the last reply."""
        self.acknowledged = 0.0
        """Time at which the latest acknowledged message was *sent*."""
        self.expedited_until = 0.0
        """Until this time, the follower gets each new entry at once, even if it is a learner."""
        self.is_out_of_files = False
        """Whether the follower has said in its last reply that it can't open any more files."""
        self.outgoing: Outgoing | None = None
        """The snapshot that is being sent to the follower, if any."""
        self.offset = 0
        """The bytes of that snapshot that the follower has confirmed."""

    def accepted(self, index: int) -> None:
        """Record that the log matches up to `index`."""
        self.match = max(self.match, index)
        self.next = max(self.next, self.match + 1)
        self.probing = False
        if self.outgoing is not None and self.outgoing.meta.index <= self.match:
            self.stop_sending()

    def rejected(self, match_hint: int, sent: float) -> None:
        """Record that a message sent at `sent` was rejected. The log matches at most up to `match_hint`."""
        answers_probe = self.probing and 0 < self.probed <= sent
        if answers_probe and match_hint < self.match:
            self.match = 0  # The follower has lost entries that it had confirmed, so nothing is known about its log.
        if match_hint < self.match or (self.probing and sent < self.probed):
            return  # The rejection is outdated: the follower has confirmed more since, or a newer probe was sent.
        self.next = max(self.match + 1, min(self.next, match_hint + 1))
        self.probing = self.answered = True

    def record_reply(self, sent: float, now: float) -> None:
        """Record a reply to a message sent at `sent`."""
        self.responded = now
        self.acknowledged = max(self.acknowledged, sent)

    def lost(self) -> None:
        """Record that the connection and its pending messages are lost."""
        self.next = self.match + 1 if self.match else self.next
        self.probing = self.answered = True
        self.probed = 0.0
        self.stop_sending()

    def begin_sending(self, open_snapshot: Callable[[], Outgoing]) -> Outgoing:
        """Return the snapshot that is being sent to the follower. If there is none yet, open one with `open_snapshot`."""
        if self.outgoing is None:
            self.outgoing, self.offset = open_snapshot(), 0
            self.answered = True
        return self.outgoing

    def stop_sending(self) -> None:
        """Close the snapshot that is being sent to the follower, if any."""
        if self.outgoing is not None:
            self.outgoing.close()
            self.outgoing = None
