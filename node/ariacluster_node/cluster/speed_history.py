"""Keep the speeds of all nodes in the last five minutes, for charts.

A node records the reports that it receives, and the leader passes its samples on with each overview. The samples are kept
only in memory, and a second without traffic has no sample.
"""

from ariacluster.protocol.cluster_resources import SpeedHistoryResource
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.peer_messages import Speeds, SpeedSamples
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.system.clock import Clock

SPAN_S = 300
"""Seconds of history that are kept."""

DELAY_S = 2
"""Seconds by which the charts lag behind, because reports may be this late.

Newer seconds are incomplete, so they would look like a drop in speed.
"""


class SpeedHistory:
    """The download, upload and LAN speed of each node in each of the last `SPAN_S` seconds."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._samples: SpeedSamples = {}
        self._busy_at: dict[str, int] = {}
        """The second in which each node's last report arrived, by node id; only for reports that showed traffic."""

    @property
    def end(self) -> int:
        """The newest second for which all reports should have arrived, in seconds since the epoch."""
        return self._clock.now() // 1000 - DELAY_S

    def record(self, report: StatusReport) -> None:
        """Add a report that has just arrived. If it is late, it also counts for the seconds that it has missed."""
        previous = self._busy_at.pop(report.node, None)
        speeds = Speeds(report.download_speed, report.upload_speed, report.lan_speed)
        if any(speeds):
            now = self._busy_at[report.node] = self.end + DELAY_S
            first = now if previous is None else min(now, max(previous + 1, now - DELAY_S))
            self.merge({second: {report.node: speeds} for second in range(first, now + 1)})

    def merge(self, samples: SpeedSamples) -> None:
        """Add samples, and forget the old ones. The higher speed of a second wins, so that a short download stays visible."""
        for second, speeds in samples.items():
            known = self._samples.setdefault(second, {})
            for node, speed in speeds.items():
                known[node] = max(speed, known.get(node, speed))
        end = self.end
        self._samples = {second: speeds for second, speeds in self._samples.items() if abs(end - second) < SPAN_S}

    def after(self, start: int) -> SpeedSamples:
        """Return the samples that are newer than `start`, which is in seconds since the epoch."""
        return {second: speeds for second, speeds in self._samples.items() if second > start}

    def resource(self) -> SpeedHistoryResource:
        """Return the history for the API: one value per second, the oldest first, and 0 where there is no sample."""
        end = self.end
        seconds = [self._samples.get(second, {}) for second in range(end - SPAN_S + 1, end + 1)]
        nodes = sorted({node for speeds in seconds for node in speeds if speeds[node].download})
        return SpeedHistoryResource(
            until=to_datetime(end * 1000),
            download_speeds=[sum(sample.download for sample in speeds.values()) for speeds in seconds],
            upload_speeds=[sum(sample.upload for sample in speeds.values()) for speeds in seconds],
            lan_speeds=[sum(sample.lan for sample in speeds.values()) for speeds in seconds],
            nodes={node: [speeds[node].download if node in speeds else 0 for speeds in seconds] for node in nodes},
        )
