"""Record who has added or changed a task, and decide from that whether it can be trusted.

`Task.provenance` notes a token's own proxy, a change with a token that had been revoked, and what anybody may have done while
version 0.1.0 left the cluster open. Only this module reads that record.
"""

from collections.abc import Container
from typing import Any, NamedTuple

from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route
from ariacluster.domain.task import Provenance, Task
from ariacluster.domain.task_spec import TaskSpec

_NOTHING_TO_NOTE = Provenance()


class Sender(NamedTuple):
    """The client that has caused a proposal. The defaults describe the cluster when it acts by itself."""

    is_anonymous: bool = False
    """See `Proposal.is_anonymous`."""
    is_untrusted: bool = False
    """See `Proposal.is_untrusted`."""
    node: str = ""
    """The id of the node that has received the client's request."""


def with_sender(before: Task | None, task: Task, sender: Sender, *, is_locked: bool) -> Task:
    """Return the new or edited task with a note of who has sent the request, if that may have been a stranger."""
    if sender.is_untrusted and task.is_group and _gets_own_route(before, task):
        task = _noted(task, had_untrusted_route=True)
    is_open_request = sender.is_anonymous or (sender.node and not is_locked)
    if not is_open_request or (before is not None and before.spec == task.spec):
        return task
    if before is not None and before.spec.urls != task.spec.urls and not task.is_group:
        task = _noted(task, has_replaced_links=True)
    if sender.is_anonymous:
        return as_anonymous(task)
    if before is None and len(task.spec.urls) == 1 and not task.is_group and not is_risky(task):
        return _noted(task, plain_link_node=sender.node)
    nodes = tuple(sorted({*_provenance_of(task).owner_nodes, sender.node}))
    return _noted(task, owner_nodes=nodes, is_reviewed=False)


def with_senders_of(task: Task, other: Task) -> Task:
    """Return the task with all doubts about `other`, which is another version of it whose changes it has taken over."""
    first, second = _provenance_of(task), _provenance_of(other)
    return _noted(
        task,
        is_anonymous=first.is_anonymous or second.is_anonymous,
        owner_nodes=tuple(sorted({*first.owner_nodes, *second.owner_nodes})),
        has_replaced_links=first.has_replaced_links or second.has_replaced_links,
        had_untrusted_route=first.had_untrusted_route or second.had_untrusted_route,
        is_reviewed=first.is_reviewed and second.is_reviewed,
        plain_link_node=first.plain_link_node or second.plain_link_node,
    )


def as_anonymous(task: Task) -> Task:
    """Return the task with a note that somebody without a valid credential has just added or changed it."""
    return _noted(task, is_anonymous=True, is_reviewed=False)


def as_reviewed(task: Task) -> Task:
    """Return the task with a note that the locked cluster has checked it."""
    return _noted(task, is_reviewed=True)


def is_unowned(task: Task, members: Container[str]) -> bool:
    """Return whether a stranger may have added or changed the task. `members` has the ids of the cluster's nodes.

    A stranger can add a node to an open cluster, and is an owner on that node. So the request of an owner is trusted only
    while the node that has received it is still a member.
    """
    provenance = _provenance_of(task)
    return provenance.is_anonymous or any(node not in members for node in provenance.owner_nodes)


def owner_nodes(task: Task) -> tuple[str, ...]:
    """Return the ids of all nodes whose owners have added or changed the task while the cluster was open."""
    provenance = _provenance_of(task)
    return tuple(filter(None, (*provenance.owner_nodes, provenance.plain_link_node)))


def is_from_open_cluster(task: Task) -> bool:
    """Return whether the task has any note. Before a cluster has a lock, all notes are about the time in which it was open."""
    return task.provenance is not None


def needs_review(task: Task, members: Container[str]) -> bool:
    """Return whether the task may be a stranger's, and the locked cluster has not checked it yet."""
    return not _provenance_of(task).is_reviewed and is_unowned(task, members)


def may_use_logins(task: Task, members: Container[str]) -> bool:
    """Return whether the task gets remembered logins.

    The hub mirror's groups don't, because it may serve strangers. An uploaded torrent or Metalink doesn't, because its author
    has chosen its links, and not the user.
    """
    if task.is_for_hub_mirror or task.spec.document:
        return False
    is_from_members = all(node in members for node in owner_nodes(task))
    return is_from_members and not is_unowned(task, members)


def may_be_forged(group: Task, members: Container[str]) -> bool:
    """Return whether an untrusted party may have supplied the group's listing and its checksums, and so its files."""
    return _provenance_of(group).had_untrusted_route or is_unowned(group, members)


def is_risky(task: Task) -> bool:
    """Return whether a task could do harm if a stranger has written it.

    That is so if its links were replaced, if it chooses its own network route such as a proxy, or if it may overwrite files.
    """
    if _provenance_of(task).has_replaced_links:
        return True
    spec = task.spec
    if spec.options.get("allow-overwrite") == "true" or (spec.group and spec.group.listing.replace_asked_at):
        return True
    if spec.sync_schedule and spec.sync_schedule.replaces:
        return True
    return bool(spec.options or spec.headers) and not has_same_route(spec, TaskSpec(urls=()))


def _gets_own_route(before: Task | None, task: Task) -> bool:
    """Return whether a change gives the task a new network route, such as a proxy, that differs from the node's default."""
    is_changed = before is None or not has_same_route(before.spec, task.spec)
    return is_changed and not has_same_route(task.spec, TaskSpec(urls=()))


def _provenance_of(task: Task) -> Provenance:
    return task.provenance or _NOTHING_TO_NOTE


def _noted(task: Task, **changes: Any) -> Task:
    """Return the task with these changes of its provenance. An empty record is dropped, so that equal tasks have one hash."""
    provenance = replace(_provenance_of(task), **changes)
    return replace(task, provenance=None if provenance == _NOTHING_TO_NOTE else provenance)
