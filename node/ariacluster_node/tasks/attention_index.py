"""Count and list the tasks that need the user's attention. `scheduler/attention.py` decides which tasks do."""

import asyncio
from collections import Counter
from collections.abc import Iterator

from ariacluster.domain.task import Task, Trouble
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.scheduler import attention, decisions
from ariacluster_node.scheduler.attention import Concern, Judge
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent

CHUNK_SIZE = 400
"""Number of tasks that are indexed before the event loop continues with other work. That takes about 5 ms."""


class _Sets[K]:
    """Sets of tasks (as sequence numbers) by key. A key is removed when its set becomes empty."""

    def __init__(self) -> None:
        self.by_key: dict[K, set[int]] = {}

    def add(self, key: K, seq: int) -> None:
        self.by_key.setdefault(key, set()).add(seq)

    def discard(self, key: K, seq: int) -> None:
        if (seqs := self.by_key.get(key)) is not None:
            seqs.discard(seq)
            if not seqs:
                del self.by_key[key]


class AttentionIndex:
    """An index that finds the tasks that need attention without looking at every task.

    It groups the tasks by their `Concern` and by their servers. So a count takes one step for each different concern and for
    each unreachable server, however many tasks there are.
    """

    def __init__(self, replica: Replica, node_status: NodeStatuses, clock: Clock) -> None:
        self._replica = replica
        self._node_status = node_status
        self._clock = clock
        self._wake = WakeEvent()
        self._start_over()
        replica.watch(self._on_applied)

    async def run(self) -> None:
        """Rebuild the index whenever the whole state is replaced, until cancelled. The counts are too low during a rebuild."""
        while True:
            await self._read_all()
            await self._wake.wait(3600)

    def counts(self) -> dict[Trouble, int]:
        """Return the number of tasks for each trouble that occurs."""
        counts: Counter[Trouble] = Counter()
        for trouble, seqs in self._troubled():
            counts[trouble] += len(seqs)
        return {trouble: counts[trouble] for trouble in Trouble if counts[trouble]}

    async def seqs(self, only: Trouble | None = None) -> set[int]:
        """Return the sequence numbers of all tasks that need attention, or of those with one trouble."""
        await self._read_all()
        return set().union(*(seqs for trouble, seqs in self._troubled() if only in (None, trouble)))

    def judge(self) -> Judge:
        """Return a `Judge`, which tells from the cluster's current nodes whether a task needs attention."""
        state = self._replica.state
        return Judge(state, decisions.candidates(state, self._node_status.views()), self._clock.now())

    def trouble_of(self, task: Task, judge: Judge) -> Trouble | None:
        """Return why the task needs attention; None if it doesn't."""
        if (concern := attention.concern_of(task)) is None:
            return None
        if trouble := judge.trouble_of(concern):
            return trouble
        return Trouble.NO_SERVER if self._are_gone(attention.awaited_origins(task), judge) else None

    def _troubled(self) -> Iterator[tuple[Trouble, set[int]]]:
        """Yield each trouble with a set of the tasks (sequence numbers) that have it. No task is in two sets."""
        judge = self.judge()
        troubles = {concern: judge.trouble_of(concern) for concern in self._by_concern.by_key}
        for concern, trouble in troubles.items():
            if trouble:
                yield trouble, self._by_concern.by_key[concern]
        for origin in self._replica.state.outages.keys() & self._waiting.keys():
            for (origins, concern), seqs in self._waiting[origin].by_key.items():
                if not troubles[concern] and self._are_gone(origins, judge):
                    yield Trouble.NO_SERVER, seqs

    def _are_gone(self, origins: tuple[str, ...], judge: Judge) -> bool:
        """Return whether these servers are all unreachable for so long that a task waiting for them needs attention."""
        return judge.are_gone(origins, has_answered=any(origin in self._answered.by_key for origin in origins))

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None:
            self._start_over()
            self._wake()
            return
        for before, after in applied.changes:
            if before is not None:
                self._discard(before)
            if after is not None:
                self._add(after)

    def _start_over(self) -> None:
        self._by_concern: _Sets[Concern] = _Sets()
        self._waiting: dict[str, _Sets[tuple[tuple[str, ...], Concern]]] = {}
        """The tasks that wait to start, by their first server, and below that by all their servers and their concern."""
        self._answered: _Sets[str] = _Sets()
        """The tasks that a server has answered, by server. They prove that the server's name is not misspelled."""
        self._unread = list(self._replica.state.tasks)
        self._read_chunk()

    async def _read_all(self) -> None:
        while self._unread:
            self._read_chunk()
            await asyncio.sleep(0)

    def _read_chunk(self) -> None:
        """Index the next unread tasks in their current version. It does no harm if a change has already added one of them."""
        for task_id in self._unread[-CHUNK_SIZE:]:
            if (task := self._replica.state.tasks.get(task_id)) is not None:
                self._add(task)
        del self._unread[-CHUNK_SIZE:]

    def _add(self, task: Task) -> None:
        if origin := attention.answered_origin(task):
            self._answered.add(origin, task.seq)
        if (concern := attention.concern_of(task)) is None:
            return
        self._by_concern.add(concern, task.seq)
        if origins := attention.awaited_origins(task):
            self._waiting.setdefault(origins[0], _Sets()).add((origins, concern), task.seq)

    def _discard(self, task: Task) -> None:
        self._answered.discard(attention.answered_origin(task), task.seq)
        if (concern := attention.concern_of(task)) is None:
            return
        self._by_concern.discard(concern, task.seq)
        origins = attention.awaited_origins(task)
        if origins and (waiting := self._waiting.get(origins[0])):
            waiting.discard((origins, concern), task.seq)
            if not waiting.by_key:
                del self._waiting[origins[0]]
