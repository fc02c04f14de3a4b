"""Decide which nodes `deliver_to` names, which delivery rule applies to a new task, and what replaces a removed node."""

import re
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import NamedTuple

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import STAY, Member, RemovedMember
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Copy, CopyState, Task, TaskState
from ariacluster.domain.task_spec import HERE, TaskSpec
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Redirect, required_version

ALL = "all"
"""The value of `deliver_to` that means every node. Other values are the name or id of a node, or a tag (`KEY=VALUE`)."""

_RULE = re.compile(r"([^\s=]+)=(\S+):\s+(?:([1-9][0-9]{0,2})|(\S+))")


class Rule(NamedTuple):
    """One rule of the setting `delivery_rules`: tasks with the tag `key=value` get this `deliver_to` or number of `copies`."""

    key: str
    value: str
    deliver_to: str | None
    copies: int | None

    def __str__(self) -> str:
        return f"{self.key}={self.value}: {self.deliver_to or self.copies}"


def targets(deliver_to: str | None, members: Iterable[Member]) -> list[Member]:
    """Return the members that a value of `deliver_to` names.

    `all` and a tag skip nodes that were started drained, because those would never take the files.
    """
    key, is_tag, value = (deliver_to or "").partition("=")

    def matches(member: Member) -> bool:
        if member.is_drained_at_start:
            return deliver_to != ALL and deliver_to in member.references
        if is_tag:
            return member.tags.get(key) == value
        return deliver_to in (ALL, *member.references)

    return [member for member in members if matches(member)]


def resolve_here(deliver_to: str | None, me: Member) -> str | None:
    """Replace `here` by the id of this node, even if another node has that name."""
    return me.id if deliver_to == HERE else deliver_to


def check_target(deliver_to: str | None, members: Iterable[Member], field: str = "deliver_to") -> None:
    """Raise `InvalidInput` if `deliver_to` is set and matches no node."""
    if deliver_to and not targets(deliver_to, members):
        raise InvalidInput("file_error.no_target", node=deliver_to, field=field)


def check_pin(node: str | None, members: Iterable[Member]) -> None:
    """Raise `InvalidInput` if a task is pinned to a node that is not a member, because the task would wait forever."""
    if node and not any(node in member.references for member in members):
        raise InvalidInput("node_error.unknown", node=node, field="node")


# The result is cached, because every new task that has tags is checked against the rules.
@lru_cache(maxsize=1)
def parse_rules(text: str) -> list[Rule]:
    """Parse rules such as `kind=film: nas, kind=backup: 2`. Raises `InvalidInput`."""
    rules = []
    for part in filter(None, map(str.strip, text.split(","))):
        if (found := _RULE.fullmatch(part)) is None:
            raise InvalidInput("file_error.rule", rule=part, field="delivery_rules")
        rules.append(Rule(found[1], found[2], found[4], int(found[3]) if found[3] else None))
    return rules


def with_defaults(spec: TaskSpec, state: ClusterState) -> TaskSpec:
    """Return the spec of a new task with its `deliver_to` filled in.

    The spec's own value comes first, then the first delivery rule for one of its tags, then the cluster's default. Raises
    `InvalidInput` if the spec names a node that doesn't exist.
    """
    check_pin(spec.node, state.members.values())
    if spec.deliver_to is not None:
        check_target(spec.deliver_to, state.members.values())
        return spec
    tags = spec.prefer_tags | spec.tags
    rules = parse_rules(state.settings.delivery_rules) if tags else []
    for rule in rules:
        if tags.get(rule.key) == rule.value:
            return msgspec.structs.replace(spec, deliver_to=rule.deliver_to, copies=spec.copies or rule.copies)
    return msgspec.structs.replace(spec, deliver_to=state.settings.deliver_to)


def can_redirect(removed: RemovedMember, members: Iterable[Member]) -> bool:
    """Return whether a user has made a usable choice of where the files that were meant for a removed node go.

    The files may stay where they are, wait for a new node of the same name, or go to a target that is among `members`.
    """
    return removed.deliver_to == STAY or removed.is_awaited or bool(targets(removed.deliver_to, members))


class Redirection:
    """Rewrites tasks and settings that name removed nodes, so that they name the replacements that users have chosen.

    The choice is in `RemovedMember.deliver_to`. A name or tag that a current member has always means that member. If several
    removed nodes had it, the one that was removed last counts.
    """

    def __init__(self, members: Iterable[Member], removed_members: Collection[RemovedMember]) -> None:
        self._members = sorted(members, key=lambda member: member.id)
        self._by_reference: dict[str, RemovedMember] = {}
        self._by_folder: dict[str, RemovedMember] = {}
        for removed in removed_members:
            self._by_reference |= dict.fromkeys(removed.references, removed)
            self._by_reference |= dict.fromkeys(_tag_targets(removed.tags), removed)
            self._by_folder[removed.folder] = removed
        for member in self._members:
            for reference in (ALL, *member.references, *_tag_targets(member.tags)):
                self._by_reference.pop(reference, None)
            self._by_folder.pop(member.folder, None)
        self._decided = {removed.id: removed for removed in removed_members if can_redirect(removed, members)}
        """The removed nodes for which a user has chosen a usable replacement, by id."""

    def __bool__(self) -> bool:
        """Return whether anything may have to be rewritten."""
        return bool(self._decided)

    def changes(self, task: Task) -> bool:
        """Return whether the task names a removed node, or has one as a keeper, and so has to be rewritten."""
        return self.spec(task) is not task.spec or bool(self.replaced_keepers(task))

    def settings(self, settings: ClusterSettings) -> ClusterSettings:
        """Return the settings with removed nodes replaced in `deliver_to` and `delivery_rules`."""
        deliver_to = self._target(settings.deliver_to)
        settings = msgspec.structs.replace(settings, deliver_to=deliver_to)
        old_rules = parse_rules(settings.delivery_rules)
        if all(self._target(rule.deliver_to) == rule.deliver_to for rule in old_rules):
            return settings
        rules = []
        for rule in old_rules:
            target = self._target(rule.deliver_to)
            if target or rule.copies:
                rules.append(rule._replace(deliver_to=target))
            elif deliver_to:
                # The rule has lost its target. Deleting it would send its files to the cluster's default target, so it becomes
                # a rule for one copy, which leaves the files where they were downloaded.
                rules.append(rule._replace(deliver_to=None, copies=1))
        return msgspec.structs.replace(settings, delivery_rules=", ".join(map(str, rules)))

    def spec(self, task: Task) -> TaskSpec:
        """Return the task's spec with removed nodes replaced in its target and pin; the same object if unchanged.

        The required tags stay, because a tag such as `vpn=yes` may be all that keeps the task from the wrong connection.
        """
        spec = task.spec
        deliver_to, node = self._target(spec.deliver_to), self._pin(spec.node)
        if (deliver_to, node) == (spec.deliver_to, spec.node):
            return spec
        return msgspec.structs.replace(spec, deliver_to=deliver_to, node=node)

    def spec_with_fewer_tags(self, task: Task) -> TaskSpec:
        """Return `spec` as version 0.1.0 has it: the required tags that only a removed node had become preferred ones."""
        spec = self.spec(task)
        tags = self._required_tags(task, spec.node) if spec.tags else spec.tags
        if tags == spec.tags:
            return spec
        preferred = spec.prefer_tags | {key: value for key, value in spec.tags.items() if key not in tags}
        return msgspec.structs.replace(spec, tags=tags, prefer_tags=preferred)

    def command(self, task: Task) -> Redirect | None:
        """Return the command that rewrites the task; None if it needs none.

        If version 0.1.0 would drop a required tag of a task, that task gets none until all members are upgraded.
        """
        if not self.changes(task):
            return None
        command = Redirect(task.id, keeps_tags=True)
        if all(member.command_version >= required_version([command]) for member in self._members):
            return command
        return Redirect(task.id) if self.spec_with_fewer_tags(task).tags == task.spec.tags else None

    def replaced_keepers(self, task: Task) -> list[tuple[Copy, list[str] | None]]:
        """Return the copies of a group on removed nodes, each with the folders that must keep the group instead.

        None in place of the folders means that the replacement node has yet to join.
        """
        if not task.is_group:
            return []
        replaced: list[tuple[Copy, list[str] | None]] = []
        for copy in task.copies:
            removed = self._by_folder.get(copy.folder)
            if not copy.is_keeper or removed is None or removed.id not in self._decided:
                continue
            successors = [member.folder for member in targets(removed.deliver_to, self._members)]
            if removed.is_awaited and not successors:
                if not copy.awaits_successor:
                    replaced.append((copy, None))
            elif not self._is_lost(task):
                replaced.append((copy, successors))
        return replaced

    def _is_lost(self, group: Task) -> bool:
        """Return whether only removed nodes have the files of a completed group.

        Those nodes stay the group's keepers until a user retries it, because their disks may come back.
        """
        holders = {copy.folder for copy in group.copies if copy.state is CopyState.STORED}
        return group.state is TaskState.COMPLETED and not any(member.folder in holders for member in self._members)

    def _find(self, reference: str | None) -> RemovedMember | None:
        """Return the removed node that a name, an id or a tag means, if a user has decided what replaces it."""
        removed = self._by_reference.get(reference or "")
        return removed if removed and removed.id in self._decided else None

    def _target(self, deliver_to: str | None) -> str | None:
        removed = self._find(deliver_to)
        if removed is None or (removed.is_awaited and deliver_to not in removed.references):
            return deliver_to  # If the target is a tag, the awaited replacement node is expected to have it, too.
        return removed.deliver_to or None

    def _pin(self, node: str | None) -> str | None:
        removed = self._find(node)
        if removed is None:
            return node
        is_node = removed.is_awaited or any(removed.deliver_to in member.references for member in self._members)
        return removed.deliver_to if is_node else None

    def _required_tags(self, task: Task, node: str | None) -> dict[str, str]:
        """Return the task's required tags, reduced if only a removed node had all of them, so that the task can still run.

        The result is then the largest subset that one remaining member has. `node` is the node that the task is pinned to.
        """
        tags = task.spec.tags
        allowed = [member for member in self._members if member.may_run(node, ())]
        if not allowed or any(member.may_run(node, tags.items()) for member in allowed):
            return tags
        for removed in reversed(self._decided.values()):
            # A task that was added after the removal keeps its tags: it may wait on purpose for a node that has them.
            if task.created_at <= removed.removed_at and tags.items() <= removed.tags.items():
                if removed.is_awaited:
                    return tags
                best = max(allowed, key=lambda member: len(tags.items() & member.tags.items()))
                return {key: value for key, value in tags.items() if best.tags.get(key) == value}
        return tags


def _tag_targets(tags: dict[str, str]) -> list[str]:
    """Return the values of `deliver_to` that name a node with these tags."""
    return [f"{key}={value}" for key, value in tags.items()]
