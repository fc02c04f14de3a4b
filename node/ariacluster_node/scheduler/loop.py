"""Run the scheduler on the leader: wake up on changes, call `decisions.decide`, and propose its commands."""

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import TaskState
from ariacluster.messages import to_text
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.scheduler import decisions
from ariacluster_node.state.commands import Assign, Command, Move, Refusal, Release
from ariacluster_node.state.queries.deadlines import check_deadlines
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.state.task_errors import TaskErrors
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()


SCHEDULE_INTERVAL = 0.5
"""The longest pause between two runs of the scheduler, in seconds. It must poll, because a silent node causes no event."""

IDLE_INTERVAL_S = 60.0
"""The longest pause between two runs of the scheduler, in seconds, while no task is pending or assigned."""

MIN_PAUSE_S = 0.005
"""The shortest pause before a run of the scheduler, in seconds, so that tasks submitted together are assigned together."""


class TaskScheduler:
    """The service that assigns tasks to nodes.

    It runs on every node, but acts only on the leader, or on a standalone node for that node's own tasks. `node_timeout` is
    this node's setting in seconds, and applies unless the cluster sets one.
    """

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock, *, node_timeout: float) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._node_timeout = node_timeout
        self._errors = TaskErrors(replica, fails=lambda task: task.state is TaskState.PENDING)
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    def _on_applied(self, applied: ApplyResult | None) -> None:
        status = self._replica.status
        may_decide = self._replica.standalone or (status is not None and status.is_leader)
        # A proposal that changed nothing must not wake the scheduler, which would repeat a refused assignment at once.
        if applied is None or applied.members_changed or applied.settings_changed or (applied.changes and may_decide):
            self._wake()

    async def run(self) -> None:
        """Make and propose scheduling decisions whenever the state changes or the pause has passed, until cancelled."""
        # A follower sleeps through the changes of tasks, so it must wake up when it becomes the leader.
        self._replica.consensus.on_change(self._wake)
        while True:
            await self._wake.wait(self._pause(), at_least=MIN_PAUSE_S)
            self._node_status.set_leading(self._replica.is_active_leader)
            try:
                if commands := self._decide():
                    await self._propose(commands)
                await self._errors.report()
            except AriaClusterError as error:
                log.warning("scheduling paused", reason=error.detail)

    def _pause(self) -> float:
        """Return the seconds until the next run, which is shorter than usual if a delayed task becomes due before that.

        A task that is already due but has no node doesn't shorten the pause: it waits for a change that wakes the scheduler.
        """
        state = self._replica.state
        if not state.by_state[TaskState.PENDING] and not state.busy_nodes():
            return IDLE_INTERVAL_S
        due, now = state.queue.next_due(), self._clock.now()
        return min(SCHEDULE_INTERVAL, (due - now) / 1000) if due is not None and due > now else SCHEDULE_INTERVAL

    def _decide(self) -> list[Command]:
        replica, state, now = self._replica, self._replica.state, self._clock.now()
        if replica.fallback and replica.standalone:
            me = self._node_status.view(replica.node_id)
            return decisions.decide_alone(state, replica.fallback.queue, me, now, guard=self._errors.guard)
        if not (replica.leads_tasks and replica.knows_time.is_set()):
            return []
        node_timeout = self._node_timeout if state.settings.node_timeout is None else state.settings.node_timeout
        if rewind := check_deadlines(state, now):
            log.warning("time went back, correcting deadlines", seconds=(state.latest_at - now) // 1000)
            return [rewind]
        return decisions.decide(
            state, self._node_status.views(), now, node_timeout=node_timeout, guard=self._errors.guard
        )

    async def _propose(self, commands: list[Command]) -> None:
        """Commit the commands of a decision, and log them. The next decision waits for this, so no task is assigned twice."""
        previous_nodes = {
            command.task: self._node_of(command.task) for command in commands if isinstance(command, Move | Release)
        }
        for command, outcome in await self._errors.propose(commands):
            match command:
                case _ if isinstance(outcome, Refusal):
                    log.info("assignment superseded", task=command.task, reason=to_text(outcome.detail))  # type: ignore[union-attr]
                case Assign():
                    log.info("assigned", task=command.task, attempt=command.attempt, why=to_text(command.reason))
                case Move():
                    log.info(
                        "moved",
                        task=command.task,
                        attempt=command.attempt,
                        source=previous_nodes[command.task],
                        to=self._replica.state.name_of(command.node),
                        why=to_text(command.reason),
                    )
                case Release():
                    log.info(
                        "released",
                        task=command.task,
                        attempt=command.attempt,
                        source=previous_nodes[command.task],
                        why=to_text(command.message),
                    )

    def _node_of(self, task_id: str) -> str:
        """Return the name of the task's node."""
        task = self._replica.state.tasks.get(task_id)
        return self._replica.state.name_of(task.node) if task and task.node else ""
