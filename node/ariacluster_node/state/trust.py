"""Record who has added or changed a task, and decide from that whether it can be trusted.

`Task.provenance` notes a token's own proxy, and a change with a token that had been revoked. A task of version 0.1.0 may
also have the notes of `handlers/open_cluster_replay.py`.
"""

from collections.abc import Container
from typing import Any

from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route
from ariacluster.domain.task import Provenance, Task
from ariacluster.domain.task_spec import TaskSpec

_NOTHING_TO_NOTE = Provenance()


def with_untrusted_route(before: Task | None, task: Task) -> Task:
    """Return a task that a token without the scope `admin` has added or edited, with a note if it chose a group's route."""
    return noted(task, had_untrusted_route=True) if task.is_group and _gets_own_route(before, task) else task


def with_senders_of(task: Task, other: Task) -> Task:
    """Return the task with all doubts about `other`, which is another version of it whose changes it has taken over."""
    first, second = provenance_of(task), provenance_of(other)
    return noted(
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
    return noted(task, is_anonymous=True, is_reviewed=False)


def as_reviewed(task: Task) -> Task:
    """Return the task with a note that the cluster has checked it."""
    return noted(task, is_reviewed=True)


def is_unowned(task: Task, members: Container[str]) -> bool:
    """Return whether a stranger may have added or changed the task. `members` has the ids of the cluster's nodes.

    Under version 0.1.0, a stranger could add a node, and was an owner there. So an owner's request of that time is trusted
    only while the node that has received it is still a member.
    """
    provenance = provenance_of(task)
    return provenance.is_anonymous or any(node not in members for node in provenance.owner_nodes)


def _owner_nodes(task: Task) -> tuple[str, ...]:
    """Return the ids of all nodes whose owners have added or changed the task while the cluster was open."""
    provenance = provenance_of(task)
    return tuple(filter(None, (*provenance.owner_nodes, provenance.plain_link_node)))


def needs_review(task: Task, members: Container[str]) -> bool:
    """Return whether the task may be a stranger's, and the cluster has not checked it yet."""
    return not provenance_of(task).is_reviewed and is_unowned(task, members)


def may_use_logins(task: Task, members: Container[str]) -> bool:
    """Return whether the task gets remembered logins.

    The hub mirror's groups don't, because it may serve strangers. An uploaded torrent or Metalink doesn't, because its author
    has chosen its links, and not the user.
    """
    if task.is_for_hub_mirror or task.spec.document:
        return False
    is_from_members = all(node in members for node in _owner_nodes(task))
    return is_from_members and not is_unowned(task, members)


def may_be_forged(group: Task, members: Container[str]) -> bool:
    """Return whether an untrusted party may have supplied the group's listing and its checksums, and so its files."""
    return provenance_of(group).had_untrusted_route or is_unowned(group, members)


def is_risky(task: Task) -> bool:
    """Return whether a task could do harm if a stranger has written it.

    That is so if its links were replaced, if it chooses its own network route such as a proxy, or if it may overwrite files.
    """
    if provenance_of(task).has_replaced_links:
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


def provenance_of(task: Task) -> Provenance:
    """Return the notes about a task; an empty record if it has none."""
    return task.provenance or _NOTHING_TO_NOTE


def noted(task: Task, **changes: Any) -> Task:
    """Return the task with these changes of its provenance. An empty record is dropped, so that equal tasks have one hash."""
    provenance = replace(provenance_of(task), **changes)
    return replace(task, provenance=None if provenance == _NOTHING_TO_NOTE else provenance)
