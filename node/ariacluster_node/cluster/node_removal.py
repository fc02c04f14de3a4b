"""Remove a node: say what that costs, take its vote, and redirect the tasks that name it.

To redirect a task is to replace the removed node in its options, such as `deliver_to`. One command removes the node, changes
the settings and records where its files go. Rewriting 100,000 tasks in that command would block every node for seconds. So
the same log entry redirects only the first few hundred. The leader redirects the rest, and also tasks that arrive later from
a node that was away.
"""

import asyncio
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import islice

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    InvalidInput,
    NoLeader,
    NoQuorum,
    UnknownOutcome,
    by_code,
)
from ariacluster.domain.member import STAY, Member, RemovedMember
from ariacluster.domain.task import FINAL, Task, name_of
from ariacluster.messages import shorten
from ariacluster.protocol.cluster_resources import NamedId, OnlyCopiesResource
from ariacluster.protocol.removal import RemovalResource
from ariacluster_node.cluster.merge_and_recovery import LEADERLESS_S
from ariacluster_node.cluster.names.choice import find_replacement
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.status.resources import MAX_NAMED_COPIES, ClusterStatus
from ariacluster_node.cluster.voter_changes import BUSY_INTERVAL_S, RELEASE_TIMEOUT_S
from ariacluster_node.state.commands import (
    Command,
    MarkLost,
    Redirect,
    Refusal,
    Register,
    SetRemoving,
    Unregister,
    required_version,
)
from ariacluster_node.state.delivery_rules import Redirection, can_redirect
from ariacluster_node.state.file_locations import folders_with_files, occupied_folders, size_of
from ariacluster_node.state.history import MAX_NAME_CHARS
from ariacluster_node.state.keepers import set_folder
from ariacluster_node.state.queries.admission import successor_of
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, race

log = structlog.get_logger()

REDIRECTS_PER_ENTRY = 250
"""Number of tasks in which one log entry replaces a removed node. Applying such an entry takes about 20 ms."""

TASKS_PER_STEP = 2_000
"""Number of tasks that the leader checks for removed nodes before it yields to the event loop."""

INTERVAL_S = 2.0
"""Seconds between the leader's checks for tasks that still name a removed node."""

MIN_PAUSE_S = 0.1
"""Shortest pause between two such checks, in seconds, however often the members change."""


@dataclass(eq=False)
class NodeRemoval:
    """Previews and carries out the removal of a node. On the leader, `run` then redirects the tasks that still name it."""

    replica: Replica
    node_status: NodeStatuses
    node_actions: NodeActions
    cluster_status: ClusterStatus
    clock: Clock

    def __post_init__(self) -> None:
        self._unchecked: set[str] | None = None
        """The ids of the tasks that have changed since the leader last checked them for removed nodes. None means all tasks."""
        self._wake = WakeEvent()
        self.replica.watch(self._on_applied)

    # -- plan -----------------------------------------------------------------------------------------------------

    async def needs_recovery(self, name_or_id: str) -> bool:
        """Return whether removing the named node takes a recovery: the cluster has no majority, and that node is missing.

        Raises `NoLeader` or `NoQuorum` if the majority is lost because of other nodes, which may come back.
        """
        try:
            await self.replica.catch_up()
        except NoLeader, NoQuorum:
            missing = self.cluster_status.cluster().missing
            if not any(name_or_id in (node.id, node.name) for node in missing):
                self._find(name_or_id)  # A misspelled name is the more useful error.
                raise
            return True
        return False

    async def plan(self, name_or_id: str, *, needs_recovery: bool) -> RemovalResource:
        """Describe what removing this node would change, without changing anything.

        The caller must have made sure that the nodes' status reports are recent. Raises `NotFound` or `Conflict`.
        """
        state, removed = self.replica.state, self._find(name_or_id)
        member = state.members.get(removed.id)
        replacement = None if needs_recovery else self._replacement(member)
        others = self._members_without(removed, replacement)
        if not others:
            raise Conflict("refused.only_node", node=removed.name)
        # The user has not chosen a target yet. Any placeholder will do to count the tasks and settings that name the node.
        redirection = Redirection(others, [replace(removed, deliver_to=STAY)])
        plan = RemovalResource(
            node=NamedId(removed.id, removed.name),
            is_member=member is not None,
            online=member is not None and not needs_recovery and self.node_actions.is_online(member),
            replacement=replacement.name if replacement else "",
            settings=list(redirection.settings(state.settings).changed_fields(state.settings)),
            targets=self._targets(others),
            recovery=self.cluster_status.recovery() if needs_recovery else None,
        )
        return await asyncio.to_thread(_with_tasks, plan, list(state.tasks.values()), removed, others, redirection)

    def _find(self, name_or_id: str) -> RemovedMember:
        """Return the record that a member gets when it is removed, or else that of a node that was removed earlier."""
        node = self.node_actions.find_ever(name_or_id, prefer_online=False)
        return RemovedMember.of(node, self.clock.now()) if isinstance(node, Member) else node

    def _replacement(self, member: Member | None) -> Member | None:
        """Return the node that has joined in place of this offline member, and could not have its name."""
        if member is None or self.node_actions.is_online(member):
            return None
        return find_replacement(member, self._heard_at(member), self.replica.state.members.values())

    def _heard_at(self, member: Member) -> int:
        """Return when the leader last heard from the member, in ms since the epoch."""
        silent_s = self.node_status.view(member.id).silent_for or 0.0
        return member.lost_since or self.clock.now() - round(1000 * silent_s)

    def _members_without(self, removed: RemovedMember, replacement: Member | None) -> list[Member]:
        """Return the members as they will be after the removal."""
        state = self.replica.state
        others = {member.id: member for member in state.members.values() if member.id != removed.id}
        if replacement:
            others[replacement.id] = replace(replacement, name=removed.name).with_aliases(
                (replacement.name, *removed.references)
            )
        elif removed.id in state.members and (successor := successor_of(state, state.members[removed.id])):
            others[successor.id] = successor.with_aliases(removed.references)
        return list(others.values())

    def _targets(self, members: list[Member]) -> list[str]:
        """Return the members that could receive the removed node's deliveries, this node first.

        Each is given by its name, or by its id if the name is not unique.
        """
        names = [member.name for member in members]
        ordered = sorted(members, key=lambda member: (member.id != self.replica.node_id, member.name))
        storing = (member for member in ordered if not member.is_drained_at_start)
        return [member.name if names.count(member.name) == 1 else member.id for member in storing]

    # -- remove ---------------------------------------------------------------------------------------------------

    async def remove(self, name_or_id: str, *, force: bool, deliver_to: str | None = None) -> RemovedMember:
        """Remove a node from the cluster and take its vote. Its tasks move to other nodes.

        A node that is online is removed only with `force`. `deliver_to` is the new target for files that were to be delivered
        to the node; see `RemovedMember`. The caller must have made sure that the nodes' status reports are recent.
        """
        state, removed = self.replica.state, self._find(name_or_id)
        member = state.members.get(removed.id)
        replacement = self._replacement(member) if deliver_to in (None, removed.name, removed.id) else None
        others = self._members_without(removed, replacement)
        if member and self.node_actions.is_online(member) and not force:
            raise Conflict("node_error.online", node=member.name)
        removed = replace(removed, deliver_to=removed.name if deliver_to == removed.id else deliver_to)
        if deliver_to is not None and not can_redirect(removed, others):
            raise InvalidInput("file_error.no_target", node=deliver_to, field="deliver_to")
        redirects = await asyncio.to_thread(
            _first_redirects, list(state.tasks.values()), Redirection(others, [removed])
        )
        if member and member.command_version < required_version(redirects):
            redirects = []  # The node is still a member when this entry is checked. The leader redirects the tasks afterwards.
        if member and others and self._must_hand_over(member):
            await self._take_vote(member)
        commands: list[Command] = [Unregister(removed.id, removed.deliver_to), *redirects]
        if member and replacement:
            # `Unregister` then finds its successor: the only other member with the name of a lost one.
            renamed = replace(state.members.get(replacement.id, replacement), name=member.name)
            commands = [MarkLost(member.id, self._heard_at(member)), Register(renamed), *commands]
            if not member.folder_marker:
                # Its folder's id has gone to a node that could not ask it. With that id, the partial downloads pass on, too.
                restore = set_folder(self.replica.state, member, replacement.folder_marker, is_away=member.folder_away)
                commands = [*restore, *commands]
        if removed.id == self.replica.node_id:
            # The others may disconnect a node before it has seen its own removal in the log. It then starts a cluster of its
            # own, in which the proposal must not be repeated.
            await race(self._commit(commands, patience_s=2 * LEADERLESS_S), self._wait_until_removed())
        else:
            await self._commit(commands)
        return removed

    async def _commit(self, commands: list[Command], *, patience_s: float = 0) -> None:
        """Commit a removal, or raise its refusal. An `UnknownOutcome` is raised only after `patience_s`."""
        try:
            outcomes = await self.replica.propose(commands)
        except UnknownOutcome:
            await asyncio.sleep(patience_s)
            raise
        outcome = outcomes[[type(command) for command in commands].index(Unregister)]
        if isinstance(outcome, Refusal):
            raise by_code(outcome.code)(outcome.detail, field=outcome.field or None)

    async def _wait_until_removed(self) -> None:
        """Return once a member has said that this node was removed, or this node's own state lacks it."""
        replica = self.replica
        while not replica.was_removed and replica.node_id in replica.committed.members:  # noqa: ASYNC110  # no event says so
            await asyncio.sleep(BUSY_INTERVAL_S)

    def _must_hand_over(self, member: Member) -> bool:
        """Return whether this member must give up its vote before its removal, so that the other voters keep a majority.

        That holds for every voter that is online, because another voter may have failed a moment ago and still look online.
        """
        status = self.replica.consensus.status()
        if member.id not in status.voters:
            return False
        online = {view.member.id for view in self.node_status.views() if view.online} | {status.me, status.leader}
        return member.id in online or 2 * len(online.intersection(status.voters)) <= len(status.voters)

    async def _take_vote(self, member: Member) -> None:
        """Have the member hand over the lead and its vote, and wait for that. Raises `Conflict` if no other node takes over.

        The member couldn't do that after its removal, because no node talks to it then.
        """
        await self.replica.change(SetRemoving(member.id, True))
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                while self._must_hand_over(member):  # noqa: ASYNC110  # no event reports this
                    await asyncio.sleep(BUSY_INTERVAL_S)
        except TimeoutError:
            await self.replica.change(SetRemoving(member.id, False))
            raise Conflict("node_error.needed", node=member.name) from None

    # -- redirect the remaining tasks -----------------------------------------------------------------------------

    async def run(self) -> None:
        """While this node leads, redirect the tasks that still name a removed node. Runs until cancelled."""
        while True:
            await self._wake.wait(INTERVAL_S, at_least=MIN_PAUSE_S)
            if not self.replica.is_active_leader or self.replica.standalone:
                self._unchecked = None
                continue
            try:
                await self._redirect_unchecked()
            except AriaClusterError as error:
                log.info("redirects postponed", reason=error.detail)
                self._unchecked = None

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if not self.replica.state.removed_members:
            return
        if applied is None or applied.members_changed:
            self._unchecked = None
            self._wake()
        elif self._unchecked is not None:
            self._unchecked.update(after.id for _, after in applied.changes if after)

    async def _redirect_unchecked(self) -> None:
        state = self.replica.state
        unchecked, self._unchecked = self._unchecked, set()
        redirection = Redirection(state.members.values(), state.removed_members.values())
        if not redirection:
            return
        task_ids = list(state.tasks if unchecked is None else unchecked)
        for start in range(0, len(task_ids), TASKS_PER_STEP):
            tasks = filter(None, map(state.tasks.get, task_ids[start : start + TASKS_PER_STEP]))
            redirects = list(filter(None, map(redirection.command, tasks)))
            for first in range(0, len(redirects), REDIRECTS_PER_ENTRY):
                await self.replica.propose(redirects[first : first + REDIRECTS_PER_ENTRY])
            await asyncio.sleep(0)


def _first_redirects(tasks: list[Task], redirection: Redirection) -> list[Redirect]:
    """Return the redirects that fit into one log entry, those of unfinished tasks first."""
    if not redirection:
        return []
    commands = map(redirection.command, sorted(tasks, key=lambda task: task.state in FINAL))
    return list(islice(filter(None, commands), REDIRECTS_PER_ENTRY))


def _with_tasks(
    plan: RemovalResource, tasks: Iterable[Task], removed: RemovedMember, others: list[Member], redirection: Redirection
) -> RemovalResource:
    """Return `plan` with the numbers of the tasks that the removal affects. Reads all tasks, so call it in a thread."""
    folders = {member.folder for member in others}
    takes_folder_along = bool(removed.folder) and removed.folder not in folders
    lost: list[Task] = []
    deliveries = pinned = needing_tags = short_of_copies = 0
    for task in tasks:
        old, new = task.spec, redirection.spec(task)
        if new.deliver_to != old.deliver_to or redirection.replaced_keepers(task):
            deliveries += 1
        if new.node != old.node:
            pinned += 1
        if _needs_tags_of(task, removed, others):
            needing_tags += 1
        if takes_folder_along and _is_only_in(task, removed.folder, folders):
            lost.append(task)
        elif takes_folder_along and isinstance(old.copies, int) and old.copies > len(folders):
            short_of_copies += 1
    only_copies = OnlyCopiesResource(count=len(lost), total_bytes=sum(map(size_of, lost)), names=_first_names(lost))
    return replace(
        plan,
        lost=only_copies if lost else None,
        deliveries=deliveries,
        pinned=pinned,
        needing_tags=needing_tags,
        short_of_copies=short_of_copies,
    )


def _needs_tags_of(task: Task, removed: RemovedMember, others: list[Member]) -> bool:
    """Return whether the task is unfinished, and requires tags that only the removed node has."""
    tags = task.spec.tags.items()
    if not tags or task.state in FINAL:
        return False
    return tags <= removed.tags.items() and not any(member.may_run(None, tags) for member in others)


def _first_names(tasks: list[Task]) -> list[str]:
    return [shorten(name_of(task), MAX_NAME_CHARS) for task in tasks[:MAX_NAMED_COPIES]]


def _is_only_in(task: Task, folder: str, other_folders: Collection[str]) -> bool:
    """Return whether the finished files of a task are in this folder, and none of the others has all of them."""
    has_files_there = task.result is not None and folder in occupied_folders(task)
    return has_files_there and folders_with_files(task).isdisjoint(other_folders)
