"""Record in the history when something goes wrong on this node, and when it is over.

Nothing can be written without a majority, so incidents wait here until there is one again, also in a recovered cluster.
"""

from collections import deque
from contextlib import suppress
from typing import NamedTuple

import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, InvalidInput
from ariacluster.domain.event_kinds import Kind
from ariacluster.messages import message, shorten, to_text
from ariacluster.units import format_size
from ariacluster_node.aria2.interface import Downloader
from ariacluster_node.cluster.clock import ClusterClock, describe_error
from ariacluster_node.state.commands import RecordIncident
from ariacluster_node.state.history import MAX_DETAIL_CHARS, Entry
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import WakeEvent, until_next
from ariacluster_node.worker.worker import Worker

log = structlog.get_logger()

CHECK_INTERVAL_S = 1.0

MAX_WAITING = 100
"""Maximum number of incidents that wait for a majority to record them. Beyond that, the oldest are dropped."""


class Incident(NamedTuple):
    """An event on this node that has yet to be recorded in the cluster's history."""

    kind: Kind
    detail: str
    at: float
    """When it happened, in monotonic seconds. The wall clock can't be used, because a wrong clock may be the incident."""
    shown_at: int
    """The time for the provisional history, in ms since the epoch."""


class Incidents:
    """Watches this node for problems, such as a crash of aria2 or a wrong clock, and records them in the history.

    This service keeps running when the node changes its cluster.
    """

    def __init__(self, replica: Replica, worker: Worker, downloader: Downloader, clock: ClusterClock) -> None:
        self._replica = replica
        self._worker = worker
        self._downloader = downloader
        self._clock = clock
        self._exit_count = downloader.exit_count
        self._ongoing: set[Kind] = set()
        """The kinds of the problems that have begun and not ended yet."""
        self._waiting: deque[Incident] = deque(maxlen=MAX_WAITING)
        self._wake = WakeEvent()
        worker.on_problem_change(self._wake)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self._wake.wait(until_next(CHECK_INTERVAL_S))
            self._check()
            try:
                await self._record()
            except AriaClusterError as error:
                log.debug("incident not recorded yet", reason=error.detail)

    def unrecorded(self) -> list[Entry]:
        """Return the incidents that wait for a majority as entries without numbers, the oldest first."""
        me = self._replica.node_id
        name = self._replica.state.name_of(me)
        return [Entry(0, at, kind, node=me, node_name=name, detail=detail) for kind, detail, _, at in self._waiting]

    def _check(self) -> None:
        replica, me = self._replica, self._replica.node_id
        if self._exit_count != self._downloader.exit_count:
            self._exit_count = self._downloader.exit_count
            self._add(Kind.NODE_ARIA2_CRASHED)
        if not (replica.has_own_tasks and me in replica.state.members):
            return  # A starting node has no majority and no settings yet, which is not an incident.
        self._track(self._problem(), Kind.NODE_PROBLEM, Kind.NODE_HEALTHY)
        error = self._clock.wrong_clocks(me).get(me)
        self._track(
            describe_error(replica.state.name_of(me), error) if error else "",
            Kind.NODE_CLOCK_WRONG,
            Kind.NODE_CLOCK_RIGHT,
        )
        # Only voters that are not laptops report a lost majority. A learner or a laptop that can't reach the voters has
        # usually just left their network.
        can_tell = replica.status and me in replica.status.voters and replica.state.members[me].machine != "laptop"
        lost = replica.quorum_lost() if can_tell else ""
        if lost and Kind.MAJORITY_LOST not in self._ongoing:
            log.info("majority lost", reason=to_text(lost))
        self._track(lost, Kind.MAJORITY_LOST, Kind.MAJORITY_RESTORED)

    def _problem(self) -> str:
        """Return why this node takes no tasks; empty if it does."""
        if self._worker.evacuate and not self._worker.problem:
            return message("health.disk_low", size=format_size(self._replica.state.settings.min_free))
        return "" if cause_of(self._worker.problem) is Cause.NODE_STARTING else self._worker.problem

    def _track(self, problem: str, begins: Kind, ends: Kind) -> None:
        """Queue the incident `begins` if `problem` has just appeared, or the incident `ends` if it has just become empty."""
        if problem and begins not in self._ongoing:
            self._ongoing.add(begins)
            self._add(begins, problem)
        elif not problem and begins in self._ongoing:
            self._ongoing.remove(begins)
            self._add(ends)

    def _add(self, kind: Kind, detail: str = "") -> None:
        self._waiting.append(
            Incident(kind, shorten(detail, MAX_DETAIL_CHARS), self._clock.monotonic(), self._clock.now())
        )

    async def _record(self) -> None:
        while self._waiting and not self._replica.stale:
            kind, detail, at, _ = self._waiting[0]
            age_ms = round((self._clock.monotonic() - at) * 1000)
            # An incident is dropped if the log can't store its detail, such as a path that is not UTF-8.
            with suppress(InvalidInput):
                await self._replica.change(RecordIncident(kind, self._replica.node_id, detail, age_ms))
            self._waiting.popleft()
