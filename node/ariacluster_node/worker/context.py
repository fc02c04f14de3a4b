"""The state that the parts of the worker share: its view of the cluster, of aria2 and of the staging folders."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ariacluster_node.state.replica import Replica
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.storage.interface import DownloadStorage
from ariacluster_node.system.concurrency import WakeEvent
from ariacluster_node.worker.aria2_state import Aria2State
from ariacluster_node.worker.background_checks import BackgroundChecks
from ariacluster_node.worker.health import HealthMonitor
from ariacluster_node.worker.incoming_transfers import IncomingTransfers
from ariacluster_node.worker.staging_index import StagingIndex


@dataclass(frozen=True, kw_only=True)
class WorkerContext:
    """The objects that `Worker`, `ActionRunner`, `Completion` and `Seeder` work with."""

    replica: Replica
    storage: DownloadStorage
    aria2: Aria2State
    staging: StagingIndex
    health: HealthMonitor
    checks: BackgroundChecks
    transfers: IncomingTransfers
    errors: TaskErrors
    wake: WakeEvent
    """Calling this event makes the worker start its next round at once."""
    is_private: Callable[[], Awaitable[bool]]
    """Returns whether this node is a laptop away from home, with or without a path to its cluster."""
