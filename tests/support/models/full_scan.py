"""Invariants of a cluster state, checked by a full scan."""

import re
from collections import Counter

from sortedcontainers import SortedDict

from ariacluster.domain.task import ASSIGNED, DOWNLOADED, MAX_FAILURES, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.state import keepers
from ariacluster_node.state.cluster_state import DROP_BATCH, ClusterState, is_watched
from ariacluster_node.state.duplicates import identities
from ariacluster_node.state.queue import Requirements, is_put_first, queue_key, requirements_of
from ariacluster_node.state.state_machine import MAX_REMEMBERED_PROPOSALS

DAY_MS = 24 * 60 * 60 * 1000

PORT_OF = {"http": 80, "https": 443, "ftp": 21, "sftp": 22}


def check(state: ClusterState) -> None:
    """Check that every index matches a full scan and that every task is consistent."""
    rows = state.tasks
    assert all(rows[task_id].id == task_id for task_id in rows)
    assert len({row.seq for row in rows.values()}) == len(rows), "two rows share a seq"
    assert all(row.seq < state.next_seq for row in rows.values())
    assert dict(state.order) == {row.seq: row.id for row in rows.values()}
    for task_state in TaskState:
        expected = {row.seq: row.id for row in rows.values() if row.state is task_state}
        assert state.by_state[task_state] == SortedDict(expected), f"by_state[{task_state}]"
    assert state.watched.keys() == {row.id for row in rows.values() if is_watched(row)}
    assert state.put_first == {row.id for row in rows.values() if is_put_first(row)}
    assert state.seeding.keys() == {row.id for row in rows.values() if row.seeding and row.state in DOWNLOADED}
    seeders = {task_id: node for node, task_ids in state.seeders.items() for task_id in task_ids}
    assert seeders == {row.id: row.seeder for row in rows.values() if row.seeder}
    assert state.groups.keys() == {row.id for row in rows.values() if row.listing}
    _check_assigned(state)
    _check_connections(state)
    _check_queue(state)
    _check_fetched(state)
    for row in rows.values():
        _check_row(row)
    assert all(member.id == node for node, member in state.members.items())
    assert all(hold.consecutive_failures > 0 or not hold.is_requested for hold in state.holds.values())
    assert len(state.recent_proposals) < MAX_REMEMBERED_PROPOSALS + DROP_BATCH


def _check_assigned(state: ClusterState) -> None:
    by_node: dict[str, list[Task]] = {}
    for row in sorted(state.tasks.values(), key=queue_key):
        if row.state in ASSIGNED:
            assert row.node is not None
            by_node.setdefault(row.node, []).append(row)
    assert state.busy_nodes() == sorted(by_node)
    for node in {*by_node, *state.members, "nobody"}:
        own = by_node.get(node, [])
        assert list(state.assigned_to(node)) == own
        assert state.load_of(node) == len(own)
        idle = [row for row in reversed(own) if row.state is TaskState.QUEUED]
        assert list(state.idle_at(node)) == idle, "the last in the queue first"
        assert state.idle_count(node) == len(idle)
        assert state.expected_bytes(node) == sum(row.lacking_bytes for row in own)
        assert state.unsized_count(node) == sum(row.size == 0 for row in own)
    assert state._idle.keys() <= by_node.keys(), "nothing is left of a node that has no task"
    assert state._expected.keys() <= by_node.keys()


def _check_connections(state: ClusterState) -> None:
    open_to: Counter[str] = Counter()
    for row in state.tasks.values():
        if row.state in ASSIGNED:
            for origin in servers(row.spec):
                open_to[origin] += row.connections or _by_itself(row.spec)
    assert state._connections == dict(open_to), "an unused origin has no entry"
    for origin in (*open_to, "nobody:80"):
        assert state.connections_to(origin) == open_to[origin]


def _check_fetched(state: ClusterState) -> None:
    """Check the index of links, which must have no stale entries."""
    found: dict[int, list[int]] = {}
    for row in sorted(state.tasks.values(), key=lambda row: row.seq):
        if row.state not in (TaskState.FAILED, TaskState.CANCELED):
            for key in identities(row.spec):
                found.setdefault(key, []).append(row.seq)
    assert state._by_link == {key: tuple(seqs) if len(seqs) > 1 else seqs[0] for key, seqs in found.items()}


def fetched(spec: TaskSpec) -> set[str]:
    """Return the task's links, normalized naively: no user or fragment, and lowercase where case doesn't matter."""
    found = set()
    for url in spec.urls:
        parts = re.fullmatch(r"(\w+)://(?:[^/@]*@)?(\[[^]]*\]|[^/:?#]+)(?::(\d+))?([^#]*)(?:#.*)?", url)
        if parts:
            scheme, host, port, rest = parts.groups()
            path = rest if rest.startswith("/") else f"/{rest}"
            found.add(f"{scheme.lower()} {host.lower()} {port or PORT_OF[scheme.lower()]} {path}")
        elif btih := re.search("btih:([0-9a-fA-F]{40})", url):
            found.add(btih[1].lower())
        elif url.startswith("urn:sha256:"):
            found.add(url)
    return found


def derived(state: ClusterState) -> dict[str, object]:
    """Return all indexes as plain values, to compare replicas. `last_assignment_of` is local to each and left out."""
    queue = state.queue
    return {
        "by_state": {task_state.value: dict(found) for task_state, found in state.by_state.items()},
        "order": dict(state.order),
        "groups": sorted(state.groups),
        "torrents": {info_hash: sorted(ids) for info_hash, ids in state.torrents.items()},
        "watched": sorted(state.watched),
        "assigned": {node: sorted(ids) for node, ids in state._assigned.items()},
        "idle": {node: dict(found) for node, found in state._idle.items()},
        "expected": dict(state._expected),
        "connections": dict(state._connections),
        "waiting": dict(queue._waiting),
        "delayed": list(queue._delayed),
        "lines": {
            requirements: {o: list(line) for o, line in group.lines.items()}
            for requirements, group in queue.buckets.items()
        },
        "heads": {requirements: list(group.heads.items()) for requirements, group in queue.buckets.items()},
    }


def servers(spec: TaskSpec) -> tuple[str, ...]:
    """Return `host:port` of each link that has one, parsed naively."""
    found = set()
    for url in spec.urls:
        if parts := re.fullmatch(r"(\w+)://(?:[^/@]*@)?(\[[^]]*\]|[^/:?#]+)(?::(\d+))?(?:[/?#].*)?", url):
            scheme, host, port = parts.groups()
            if scheme.lower() in PORT_OF:
                found.add(f"{host.lower()}:{port or PORT_OF[scheme.lower()]}")
    return tuple(sorted(found))


def _by_itself(spec: TaskSpec) -> int:
    """Return aria2's default number of connections to one server: `split`, capped per server."""
    return max(1, min(int(spec.options.get("split", 8)), int(spec.options.get("max-connection-per-server", 16)), 16))


def _check_queue(state: ClusterState) -> None:
    queue = state.queue
    pending = {row.id: row for row in state.tasks.values() if row.state is TaskState.PENDING}
    assert len(queue) == len(pending)
    assert queue._waiting == pending
    delayed = list(queue._delayed)
    assert delayed == sorted(delayed)
    assert all(pending[task_id].not_before == due for due, task_id in delayed)
    late = {task_id for _, task_id in delayed}
    assert len(late) == len(delayed)
    assert all(row.not_before for row in pending.values() if row.id in late), "nothing holds it back"
    expected: dict[Requirements, dict[tuple[str, ...], list[tuple[int, int, str]]]] = {}
    for row in sorted(pending.values(), key=lambda row: (row.queue_position, row.seq)):
        if row.id not in late:
            lines = expected.setdefault(requirements_of(row), {})
            lines.setdefault(servers(row.spec), []).append((row.queue_position, row.seq, row.id))
    found = {
        requirements: {key: list(line) for key, line in group.lines.items()}
        for requirements, group in queue.buckets.items()
    }
    assert found == expected
    for requirements, group in queue.buckets.items():
        heads = sorted((line[0], key) for key, line in expected[requirements].items())
        assert list(group.heads.items()) == heads, "the first of each line, in their order"
    assert queue.next_due() == (min(delayed)[0] if delayed else None)


def _check_row(row: Task) -> None:
    assert row.attempt >= 0
    assert (row.node is None) == (row.attempt == 0), "the node is that of the last attempt"
    assert row.state is TaskState.CANCELED or (row.result is not None) == (row.state in DOWNLOADED)
    assert row.spec.deliver_to or not row.delivery_due
    assert len({copy.folder for copy in row.copies}) == len(row.copies), "one copy per folder"
    assert not [rule for copy in row.copies for rule in keepers.broken_rules(row, copy)], row.copies
    assert row.not_before == 0 or row.state is TaskState.PENDING
    assert len(row.failures) <= MAX_FAILURES
    assert all(failure.attempt <= row.attempt for failure in row.failures)
    assert row.failed_attempts <= row.attempt
    assert row.size >= 0
    assert row.checkpoint is None or row.progress_node, "progress of data that is gone"
    assert row.data_node is None or row.attempt > 0, "data of a task that was never assigned"
    if row.state is TaskState.DOWNLOADING:
        assert row.data_node == row.node, "the downloading node has the data"
    if row.state in (*DOWNLOADED, TaskState.CANCELED):
        assert row.data_node is None, "no bytes are kept for it"
    assert row.holder is None or (row.state in ASSIGNED and row.holder == row.data_node != row.node)
