"""Give a lock to a cluster that version 0.1.0 has left open, and keep its downloads as they are.

Nodes of 0.1.0 understand all these commands, so they close, too.
"""

import asyncio
from contextlib import suppress

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state import log_codec
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, ImportTask, LearnServerKeys, SetLock
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.merge_rules import task_hash
from ariacluster_node.state.proposals import HEAD_BYTES, MAX_COMMANDS
from ariacluster_node.state.queries.server_keys import is_unowned
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()

RETRY_DELAY_S = 0.2

IDLE_INTERVAL_S = 3600.0

ADOPTION_ROUNDS = 3
"""How often the tasks are adopted, because one may change meanwhile. A stranger at an older node must not delay the lock."""


async def close_open_cluster(replica: Replica, local_node: LocalNode) -> None:
    """Give the cluster a lock whenever it has none, until cancelled. A member that runs 0.1.0 can remove it again."""
    changed = WakeEvent()
    with local_node.watching_access(changed):
        while True:
            if local_node.access.lock:
                await changed.wait(IDLE_INTERVAL_S)
                continue
            if replica.has_leader and replica.has_all_tasks and local_node.has_registered:
                with suppress(AriaClusterError):
                    await _close(replica, local_node)
            await changed.wait(RETRY_DELAY_S)


async def _close(replica: Replica, local_node: LocalNode) -> None:
    await replica.sync_for_write()
    for _ in range(ADOPTION_ROUNDS):
        await _adopt(replica)
    if replica.committed.lock is None:
        await replica.change(SetLock(local_node.lock, replica.committed.access_version))
        log.info("cluster made private", hint="check `ariacluster node status` for nodes that aren't yours")


async def _adopt(replica: Replica) -> None:
    """Clear the notes that anybody may have added a task or met a server's key. They would stop syncs and logins."""
    state = replica.committed
    keys = [
        LearnServerKeys(server, ServerKeys(known.fingerprints))
        for server, known in state.server_keys.items()
        if is_unowned(state, known)
    ]
    if keys and state.lock is None:
        await replica.propose(keys)
    task_ids = list(state.tasks)
    for start in range(0, len(task_ids), MAX_COMMANDS):
        if commands := _adoptions(replica.committed, task_ids[start : start + MAX_COMMANDS]):
            await replica.propose(commands)
        await asyncio.sleep(0)


def _adoptions(state: ClusterState, task_ids: list[str]) -> list[Command]:
    """Return the commands that adopt these tasks. A task that doesn't fit into a log entry keeps its note."""
    if state.lock:
        return []
    tasks = filter(None, map(state.tasks.get, task_ids))
    commands = [
        ImportTask(replace(task, provenance=None), replaces=task_hash(task)) for task in tasks if task.provenance
    ]
    return [command for command in commands if log_codec.encoded_size(command) <= MAX_PROPOSAL_BYTES - HEAD_BYTES]
