"""Divide the cluster's speed limits among the nodes."""

from collections.abc import Mapping
from typing import NamedTuple

from ariacluster.domain.speed_limit import current_limit
from ariacluster.time_zones import week_minute
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock

SHARE_VALID_S = 5.0
"""Seconds for which a node uses the share of the speed limit that the leader has sent.

After that it uses an equal share, with which all nodes together still keep the limit.
"""

RESERVE = 0.1
"""The fraction of the speed limit that is divided equally, so that any node can start a download at once."""

FULL_USE = 0.85
"""A node whose speed is at least this fraction of its share is assumed to want more."""

HEADROOM = 1.25
"""A node that doesn't use up its share is granted its current speed times this factor, so that it can speed up."""


class Use(NamedTuple):
    """How much of the speed limit one node uses."""

    speed: int
    """The node's current speed in bytes per second."""
    share: int
    """The node's share of the limit so far, in bytes per second."""
    is_active: bool
    """Whether the node has a running transfer."""


def divide(limit: int, nodes: Mapping[str, Use]) -> dict[str, int]:
    """Divide a speed limit among the nodes, and return each node's share in bytes per second.

    Nodes that can't use an equal share leave the rest to the others. The shares add up to at most `limit`, which must not be 0.
    """
    if not nodes:
        return {}
    reserve = limit * RESERVE / len(nodes)
    shares = dict.fromkeys(nodes, reserve)
    left = limit - reserve * len(nodes)

    def wanted(node: str) -> float:
        use = nodes[node]
        if not use.is_active:
            return 0.0
        return float("inf") if use.speed >= FULL_USE * use.share else use.speed * HEADROOM

    by_need = sorted(nodes, key=lambda node: (wanted(node), node))
    for served, node in enumerate(by_need):
        part = min(wanted(node), left / (len(by_need) - served))
        shares[node] += part
        left -= part
    return {node: max(1, int(share + left / len(nodes))) for node, share in shares.items()}


class SpeedShares:
    """Keeps track of this node's share of the cluster's download speed limit.

    The leader divides the limit by what each node can use, and sends each node its share together with the overview of the
    cluster.
    """

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._shares: dict[str, int] = {}
        self._received_at = float("-inf")

    def update(self) -> int:
        """Recompute the shares on the leader, or drop an expired share elsewhere, and return `own_share`.

        Call it every second.
        """
        if not (limit := self._limit()):
            self._shares = {}
            return 0
        self._node_status.keep_watching()
        if self._replica.is_active_leader:
            self._divide(limit)
        elif self._clock.monotonic() - self._received_at > SHARE_VALID_S:
            self._shares = {}
        return self.own_share()

    def own_share(self) -> int:
        """Return this node's share of the speed limit in bytes per second; 0 if there is no limit.

        A changed limit applies at once, because a download may end before the next `update`.
        """
        limit = self._limit()
        return limit and min(limit, self._shares.get(self._replica.node_id, self._equal_share(limit)))

    def share_of(self, node: str) -> int:
        """Return the share that this leader grants a node, in bytes per second; 0 if it has not decided one."""
        return self._shares.get(node, 0)

    def receive(self, share: int) -> None:
        """Store this node's share, as the leader sent it."""
        if share > 0:
            self._shares = {self._replica.node_id: share}
            self._received_at = self._clock.monotonic()

    def _limit(self) -> int:
        settings = self._replica.state.settings
        now = self._clock.now()
        return current_limit(settings, now, week_minute(now, settings.time_zone))

    def _use(self, report: StatusReport, share: int) -> Use:
        is_active = any(progress.active for progress in (*report.tasks.values(), *report.copies.values()))
        # The bytes that the hub mirror passes on belong to no task, and only show in the speed.
        counted_speed = report.download_speed + report.fetched_speed
        # aria2 keeps a limit by pausing. Its own averages hide these pauses, which would make the shares swing.
        speed = max(counted_speed, sum(progress.speed for progress in report.tasks.values()))
        return Use(speed, share, is_active or speed > 0)

    def _equal_share(self, limit: int) -> int:
        return max(1, limit // max(1, len(self._replica.state.members)))

    def _divide(self, limit: int) -> None:
        """Divide the limit among the nodes that report.

        An equal share is set aside for each silent node that is not yet lost, because it may still be downloading.
        """
        views = self._node_status.views()
        silent = sum(not view.online and not view.member.lost_since for view in views)
        uses = {
            view.member.id: self._use(view.report, self.share_of(view.member.id))
            for view in views
            if view.online and view.report
        }
        self._shares = divide(max(len(uses), limit - silent * self._equal_share(limit)), uses)


class UploadShares(SpeedShares):
    """Keeps track of this node's share of the cluster's upload limit for torrents."""

    def _limit(self) -> int:
        return max(0, self._replica.state.settings.upload_limit)

    def _use(self, report: StatusReport, share: int) -> Use:
        return Use(report.upload_speed, share, report.upload_speed > 0)
