"""Switch a node to its own copy of the state while it has no leader, and back once the cluster has its changes."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import islice

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, NoQuorum, StartFailed, Unavailable, UnknownOutcome
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import GroupSpec
from ariacluster.timing import loop_time
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.standalone.hand_over import diverged_groups, hand_over_commands
from ariacluster_node.standalone.journal import Journal
from ariacluster_node.standalone.local_changes import LocalChange, LocalTable
from ariacluster_node.standalone.ownership import Reach
from ariacluster_node.state import log_codec, merge_rules, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, ImportTask, Outcome, Proposal, Refusal
from ariacluster_node.state.credential_encryption import reencrypt_task
from ariacluster_node.state.history import Entry
from ariacluster_node.state.queue import PendingQueue
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.replica_mode import Fallback
from ariacluster_node.state.state_machine import ApplyResult, apply
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, finish_in_thread, until_next

log = structlog.get_logger()

STANDALONE_AFTER_S = 3.0
"""Seconds without a leader after which a node starts to work alone. That is enough for several elections."""

RETURN_S = 5.0
"""The most seconds that a hand-over waits for the leader to notice that this node is back.

A leader that still considers the node lost would take its running downloads away at once.
"""

UNHEARD_AFTER_S = 15.0
"""Seconds for which a node may follow a leader that has it as lost, before it works alone. A returning node needs less."""

POLL_INTERVAL_S = 0.1
"""Seconds between two checks while the node is about to enter or leave standalone mode."""

REACH_INTERVAL_S = 1.0
"""Seconds between two checks of which members a standalone node reaches."""

IDLE_INTERVAL_S = 3600.0
"""Seconds between two checks while the node is in its cluster. Any change in Raft wakes the service earlier."""

TASKS_PER_STEP = 200
"""The number of changed tasks that are handed over to the cluster in one batch."""

MAX_ROW_BYTES = 30 * 1024
"""The largest encoded task that fits into a log entry. A larger one is handed over without its long lists."""


class Standalone(Fallback):
    """The service that moves a node into standalone mode when it has no leader, and back when a leader returns.

    The function `merge_listings` takes the three versions of a group that `diverged_groups` returns, and merges them into one.
    """

    def __init__(
        self,
        replica: Replica,
        local_node: LocalNode,
        data_folder: DataFolder,
        clock: Clock,
        merge_listings: Callable[[GroupSpec, GroupSpec, GroupSpec], Awaitable[GroupSpec]],
    ) -> None:
        self._merge_listings = merge_listings
        self._clock = clock
        self._replica = replica
        self._local_node = local_node
        self._data_folder = data_folder
        self._changes: dict[str, LocalChange] = {}
        self._journal: Journal | None = None
        self._table: LocalTable | None = None
        self._unsaved: dict[str, None] = {}
        """The ids of the tasks whose changes are not in the journal yet, as an ordered set."""
        self._silent_since: dict[str, float] = {}
        """For each member that has not answered since this node lost its leader: since when, on the event loop's clock."""
        self._lock = asyncio.Lock()
        """A lock that is held while the local changes are made, saved, copied or handed over."""
        self._unheard_since: float | None = None
        """Since when this node follows a leader that has it as lost, on the event loop's clock."""
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed:
            self._wake()

    @property
    def has_handed_over(self) -> bool:
        return self._journal is not None and not self._changes

    @property
    def changes(self) -> dict[str, LocalChange]:
        return self._changes

    @property
    def events(self) -> Sequence[Entry]:
        return self._table.history.entries if self._table else ()

    @property
    def queue(self) -> PendingQueue:
        assert self._table is not None
        return self._table.queue

    def is_own(self, task: Task) -> bool:
        return self._table is not None and self._table.is_own(task)

    def runs(self, task: Task) -> bool:
        return self._table is not None and self._table.runs(task)

    def follow(self) -> None:
        if self._table is not None:
            self._table.follow(self._replica.committed, self._local_node.member)

    async def run(self) -> None:
        """Load the saved changes, and then enter and leave standalone mode as the leader goes and comes, until cancelled.

        Start this before the other services. Until then, the replica doesn't know that it has to wait for the saved changes.
        """
        replica, now = self._replica, asyncio.get_running_loop().time
        # This service is built on the replica, so the replica's constructor can't take it.
        replica.fallback = self
        replica.consensus.on_change(self._wake)
        async with self._lock:
            await self._load()
        had_leader, since, last_error = replica.has_leader, now(), ""
        while True:
            replica.is_unheard = self._unheard_for() >= UNHEARD_AFTER_S
            if replica.has_leader != had_leader:
                had_leader, since = replica.has_leader, now()
            try:
                await self._follow_reach()
                if had_leader and (replica.standalone or self._changes) and self._may_hand_over(now() - since):
                    await self._hand_over()
                elif not had_leader and not replica.standalone and now() - since >= STANDALONE_AFTER_S:
                    await self._begin()
            except AriaClusterError as error:
                write_log = log.debug if error.detail == last_error else log.warning
                write_log("hand-over delayed", reason=error.detail)
                last_error = error.detail
            await self._wake.wait(self._pause())

    def _unheard_for(self) -> float:
        """Return the seconds for which the leader has had this node as lost, although it sends the log to it.

        That happens if a firewall lets only Raft through. Such a node would never get any work.
        """
        status, me = self._replica.status, self._replica.committed.members.get(self._replica.node_id)
        is_follower = status is not None and status.ready and status.leader not in (None, status.me)
        # A node that has stopped counts as lost until it has registered again, for which it needs the leader.
        if not (is_follower and me and me.lost_since and not me.vote_released):
            self._unheard_since = None
            return 0.0
        if self._unheard_since is None:
            self._unheard_since = loop_time()
        return loop_time() - self._unheard_since

    def _pause(self) -> float:
        if self._replica.is_switching:
            return POLL_INTERVAL_S
        is_cut_off = self._replica.standalone or self._unheard_since is not None
        return until_next(REACH_INTERVAL_S) if is_cut_off else IDLE_INTERVAL_S

    async def apply(self, proposal: Proposal) -> tuple[Outcome, ...] | None:
        async with self._lock:
            replica = self._replica
            # Without a Raft status, the node is moving to another cluster, and `move_to` may have saved the changes already.
            if self._table is None or not replica.standalone or replica.status is None:
                return None
            applied = self._table.apply(proposal, Refusal(NoQuorum.code, replica.needs_cluster()))
            self._announce(applied)
            try:
                await self._save()
            except Unavailable as error:
                raise UnknownOutcome(error.message) from error
            return applied.outcomes

    async def move_to(self, into: Membership) -> ClusterState:
        """Save the local changes for the cluster `into` that this node is about to join, and return a copy of the old state.

        The changes are based on that state, so they are handed over after it has been imported. Raft must be stopped.
        """
        assert self._local_node.membership is not None
        reencrypt = partial(
            reencrypt_task, old=bytes.fromhex(self._local_node.membership.key), new=bytes.fromhex(into.key)
        )

        def save() -> None:
            Journal(self._data_folder.local_changes_path(into.cluster_id)).save(
                {
                    task_id: replace(change, task=change.task and reencrypt(change.task), base=reencrypt(change.base))
                    for task_id, change in self._changes.items()
                }
            )

        async with self._lock:
            await self._load()
            try:
                if self._changes:
                    await finish_in_thread(save)
            except Unavailable as error:
                raise StartFailed(error.message) from error
            return await self._copy_state()

    # -- without a leader -----------------------------------------------------------------------------------------

    async def _begin(self) -> None:
        """Enter standalone mode on a copy of the state, unless a leader appears or the log advances meanwhile."""
        async with self._lock:
            before = self._replica.status
            if before is None or not before.replayed:
                return  # With only a part of its log applied, the node would repeat downloads that it has finished.
            state = await self._copy_state()
            table = await finish_in_thread(LocalTable, state, self._local_node.member, self._changes)
            status = self._replica.status
            if status is not None and not self._replica.has_leader and status.applied == before.applied:
                self._table = table
                self.follow()
                self._replica.use_local(table.state)
                self._wake()
                log.info("working without a leader", unsynced_tasks=len(self._changes))

    async def _follow_reach(self) -> None:
        """If the reachable members have changed, decide again which tasks this node runs, and take over from lost nodes."""
        reach, table = self._reach(), self._table
        if table is None or not self._replica.standalone or reach == table.reach:
            return
        async with self._lock:
            table.reach = reach
            self.follow()
            work = await finish_in_thread(table.find_work)
            proposal = Proposal(id=secrets.token_hex(8), at=self._clock.now(), node=self._replica.node_id, commands=())
            self._announce(table.start_work(work, proposal)._replace(members_changed=True))
            if work.abandoned:
                log.info("downloads taken over without a leader", tasks=len(work.abandoned))
            await self._save()

    def _reach(self) -> Reach | None:
        """Return which members are connected and which are lost; None if there is a leader, which decides that itself."""
        replica, now = self._replica, loop_time()
        if replica.has_leader or replica.status is None:
            self._silent_since = {}
            return None
        others = (replica.state.members | replica.committed.members).keys() - {replica.node_id}
        connected = frozenset(filter(replica.consensus.is_connected, others))
        self._silent_since = {node: self._silent_since.get(node, now) for node in others - connected}
        timeout = replica.state.settings.node_timeout
        if timeout is None:
            timeout = self._local_node.member.node_timeout
        known = self._table.reach.lost_since if self._table and self._table.reach else {}
        lost_since = {}
        for node, since in self._silent_since.items():
            recorded = replica.committed.members[node].lost_since if node in replica.committed.members else 0
            if recorded or now - since >= timeout:
                lost_since[node] = recorded or known.get(node) or self._clock.now() - round(1000 * (now - since))
        return Reach(connected, lost_since)

    def _announce(self, applied: ApplyResult) -> None:
        """Tell the services about local changes, and have the next `_save` write them."""
        self._unsaved |= {task.id: None for change in applied.changes if (task := change.after or change.before)}
        self._replica.notify_local(applied)

    async def _copy_state(self) -> ClusterState:
        """Return a copy of the replicated state, plus the tasks from a previous cluster that have not been imported yet."""
        assert self._local_node.membership is not None
        taken = snapshot.take(self._replica.committed)
        pending = await self._data_folder.pending_import(self._local_node.membership.cluster_id)

        def build() -> ClusterState:
            state = snapshot.restore(snapshot.parts(taken))
            if pending is not None:
                # This node still has to import its previous cluster's tasks. Add them to the copy, so that it can work on them.
                state.successor = None
                older = merge_rules.export_commands(log_codec.decode_snapshot(pending.chunks), pending.source)
                apply(state, Proposal(id="import", at=0, node="", commands=tuple(older)))
                del state.recent_proposals["import"]
            return state

        return await finish_in_thread(build)

    # -- with a leader --------------------------------------------------------------------------------------------

    def _may_hand_over(self, led_for: float) -> bool:
        """Return whether the node has caught up, and the leader knows that it is back.

        `led_for` is the seconds since a leader has appeared.
        """
        replica = self._replica
        if not (replica.status and replica.status.ready and replica.import_done and replica.knows_time.is_set()):
            return False
        me = replica.committed.members.get(replica.node_id)
        return not self._changes or (me is not None and not me.lost_since) or led_for > RETURN_S

    async def _hand_over(self) -> None:
        """Propose all local changes to the cluster, and leave standalone mode."""
        async with self._lock:
            count = len(self._changes)
            await self._replica.catch_up()
            while batch := dict(islice(self._changes.items(), TASKS_PER_STEP)):
                await self._hand_over_batch(batch)
            await self._save()
            self._table = None
            self._replica.use_committed()
            log.info("back in the cluster", handed_over=count)

    async def _hand_over_batch(self, batch: dict[str, LocalChange]) -> None:
        replica = self._replica
        merged = await self._merge_groups(batch)
        commands = list(
            map(_fit_into_log_entry, hand_over_commands(batch.values(), replica.committed, replica.node_id, merged))
        )
        outcomes = await replica.propose_to_cluster(commands) if commands else []
        for command, outcome in zip(commands, outcomes, strict=True):
            if outcome is not None and outcome.code == "moved":
                raise Unavailable(outcome.detail)  # The cluster is merging, and `move_to` takes the changes along.
            if outcome is not None and outcome.code == "conflict" and isinstance(command, ImportTask):
                del batch[command.imported.id]  # The task has changed again, so its change stays for the next batch.
        for task_id in batch:
            del self._changes[task_id]
        self._unsaved |= dict.fromkeys(batch)
        await self._save()

    async def _merge_groups(self, batch: dict[str, LocalChange]) -> dict[str, GroupSpec]:
        """Return the merged listings of the groups that both this node and the cluster have synced, by task id.

        Raises `Conflict` if the cluster syncs one of them again meanwhile.
        """

        def find_diverged() -> dict[str, tuple[GroupSpec, GroupSpec, GroupSpec]]:
            found = ((task_id, diverged_groups(change, self._replica.committed)) for task_id, change in batch.items())
            return {task_id: groups for task_id, groups in found if groups}

        diverged, merged = find_diverged(), {}
        for task_id, versions in diverged.items():
            try:
                merged[task_id] = await self._merge_listings(*versions)
            except AriaClusterError as error:  # A missing page of a listing must not block the hand-over.
                log.warning("listings not merged, keeping the newer one", task=task_id, reason=error.detail)
        if find_diverged() != diverged:
            raise Conflict("group.changed")
        return merged

    # -- disk -----------------------------------------------------------------------------------------------------

    async def _load(self) -> None:
        """Read the journal of the current cluster, unless it is loaded already."""
        assert self._local_node.membership is not None
        journal = Journal(self._data_folder.local_changes_path(self._local_node.membership.cluster_id))
        if self._journal is None or self._journal.path != journal.path:
            self._journal, self._table, self._unsaved = None, None, {}
            self._changes = await asyncio.to_thread(journal.load)
            self._journal = journal

    async def _save(self) -> None:
        """Write the changes that are not on disk yet. After an error, the next call tries them again."""
        assert self._journal is not None
        if self._unsaved:
            unsaved = {task_id: self._changes.get(task_id) for task_id in self._unsaved}
            await finish_in_thread(self._journal.save, unsaved, in_slot=False)
            self._unsaved.clear()


def _fit_into_log_entry(command: Command) -> Command:
    """Return the command, with its task's long lists removed if it is an import that is too large for a log entry."""
    if isinstance(command, ImportTask) and log_codec.encoded_size(command) > MAX_ROW_BYTES:
        return merge_rules.without_history(command)
    return command
