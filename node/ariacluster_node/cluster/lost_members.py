"""Mark members as lost when they stop reporting, and remove them after `forget_after`. Runs on the leader."""

import asyncio
from collections.abc import Collection, Iterable

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import NodeView
from ariacluster_node.cluster.node_liveness import NodeStatusTable
from ariacluster_node.raft.interface import ConsensusStatus
from ariacluster_node.state.commands import Command, MarkLost, RecordLeader, Unregister
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import until_next

log = structlog.get_logger()


MIN_WATCHED_S = 3600.0
"""A leader removes only nodes that it has seen offline for this long. The date alone proves nothing: the whole cluster may have
been off, or the clock was set."""


def find_lost_members(
    nodes: Iterable[NodeView], now: int, *, voters: Collection[str], node_timeout: float, forget_after: float
) -> list[Command]:
    """Return the commands that mark members as lost or back, or remove them. `now` in ms, the timeouts in seconds.

    At most one member is removed at a time, and only if a majority of the remaining voters is online.
    """
    views = list(nodes)
    commands: list[Command] = []
    for view in views:
        silent, since = view.silent_for, view.member.lost_since
        if view.online and since:
            commands.append(MarkLost(view.member.id, 0))
        elif not view.online and not since and silent is not None and silent > node_timeout:
            commands.append(MarkLost(view.member.id, now - round(silent * 1000)))
    away = {view.member.id for view in views if not view.online}
    for view in sorted(views, key=lambda view: (view.member.lost_since, view.member.id)):
        node, since = view.member.id, view.member.lost_since
        watched = (view.silent_for or 0.0) >= min(forget_after, MIN_WATCHED_S)
        is_overdue = since and watched and now - since > forget_after * 1000
        if is_overdue and node in away and _keeps_majority(node, voters, away):
            return [*commands, Unregister(node)]
    return commands


def _keeps_majority(node: str, voters: Collection[str], away: Collection[str]) -> bool:
    remaining = set(voters) - {node}
    return 2 * len(remaining - set(away)) > len(remaining)


MEMBER_CHECK_INTERVAL_S = 1.0
"""Seconds between checks for lost members."""


class LostNodeMonitor:
    """Marks and removes lost members. Runs on every node, but acts only on the leader. The times (s) apply unless the cluster
    has its own."""

    def __init__(
        self, replica: Replica, node_status: NodeStatusTable, clock: Clock, *, node_timeout: float, forget_after: float
    ) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._node_timeout = node_timeout
        self._forget_after = forget_after

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await asyncio.sleep(until_next(MEMBER_CHECK_INTERVAL_S))
            if not self._replica.is_active_leader or not (status := self._replica.status):
                continue
            commands = self._decide(status)
            if commands:
                names = {member.id: member.name for member in self._replica.table.members.values()}
                try:
                    await self._replica.propose(commands)
                except AriaClusterError as error:
                    log.info("member status not recorded", reason=error.detail)
                    continue
                for command in commands:
                    match command:
                        case MarkLost(node, since):
                            log.info("node lost" if since else "node back", node=names.get(node, node))
                        case Unregister(node):
                            log.warning("offline node removed", node=names.get(node, node))

    def _decide(self, status: ConsensusStatus) -> list[Command]:
        table = self._replica.table
        node_timeout, forget_after = table.settings.node_timeout, table.settings.forget_after
        commands = find_lost_members(
            self._node_status.views(),
            self._clock.now(),
            voters=status.voters,
            node_timeout=self._node_timeout if node_timeout is None else node_timeout,
            forget_after=self._forget_after if forget_after is None else forget_after,
        )
        if status.term > table.term:
            commands.insert(0, RecordLeader(status.me, status.term))
        return commands
