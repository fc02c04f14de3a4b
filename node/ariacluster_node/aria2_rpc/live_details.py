"""Describe tasks as `tellStatus` does, with details that are not in the table: the contents of uploaded torrents, and reports
of the aria2c that runs a download."""

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import TypeVar

from ariacluster.domain import task_validation
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import Document, Task
from ariacluster.domain.torrent import Torrent
from ariacluster.protocol.resources import LiveResource
from ariacluster_node.api.services import Services
from ariacluster_node.aria2_rpc.lists import TaskLists, is_active
from ariacluster_node.aria2_rpc.status import LazyList, Struct, status_of
from ariacluster_node.tasks.uploads import Documents

LIVE_TIMEOUT_S = 1.0
"""Time limit for the node that runs a download, in seconds. After that, its last answer is used."""

MAX_AGE_S = 5.0
"""Age in seconds from which details of active torrents are fetched again for a list."""

MAX_AT_ONCE = 20
"""Limit of torrents whose details are fetched for one list, so that a list with hundreds of them stays fast."""

ACTIVE_AGE_S = 0.25
"""Time in seconds for which a list of all active tasks is used again. Nodes report their progress once a second."""

MAX_ACTIVE = 20
"""Limit of such lists."""

LIVE_KEYS = frozenset(
    {"bitfield", "files", "numPieces", "numSeeders", "pieceLength", "seeder", "uploadLength", "uploadSpeed"}
)
"""Keys whose values only the aria2c that runs a torrent knows."""

URL_LIVE_KEYS = frozenset({"bitfield", "files"})
"""The same for other downloads."""

TORRENT_TIMEOUT_S = 1.0
"""Time limit for torrents that this node has to fetch from another one, in seconds."""

MAX_KEPT = 1_000
"""Limit of cached answers, and of cached torrents."""


T = TypeVar("T")


class Details:
    def __init__(self, services: Services, lists: TaskLists, documents: Documents) -> None:
        self._live_details = services.live_details
        self._heartbeats = services.heartbeats
        self._lists = lists
        self._documents = documents
        self._active: dict[tuple[str, ...], tuple[float, list[Struct]]] = {}
        """Recent descriptions of all active tasks by keys: many clients ask for the same every second."""
        services.replica.watch(lambda _: self._active.clear())
        self._live: OrderedDict[str, LiveResource] = OrderedDict()
        self._asked_at: dict[str, float] = {}
        self._torrents: OrderedDict[str, Torrent] = OrderedDict()

    async def describe(self, tasks: Sequence[Task], keys: Sequence[str] = ()) -> LazyList:
        """Return the descriptions of the tasks. `keys`: the fields to return; all if there are none."""
        if any(map(is_active, tasks)):
            await self._heartbeats.refresh()
        torrents = await self._torrents_of(tasks)
        wanted = frozenset(keys)

        def describe(task: Task) -> Struct:
            torrent = torrents.get(task.spec.document.digest) if task.spec.document else None
            return status_of(task, self._lists.progress(task), torrent, self.latest(task), wanted)

        return LazyList(lambda: map(describe, tasks))

    async def describe_one(self, task: Task, keys: Sequence[str]) -> Struct:
        """Describe a task with the latest details from its node."""
        if not keys or not (LIVE_KEYS if _is_document(task) else URL_LIVE_KEYS).isdisjoint(keys):
            await self.refresh(task)
        [found] = await self.describe([task], keys)
        return found

    async def describe_active(self, keys: Sequence[str]) -> list[Struct]:
        """Describe all active tasks. The answer may be up to `ACTIVE_AGE_S` old, but not older than a change of the table."""
        now = asyncio.get_running_loop().time()
        at, known = self._active.get(tuple(keys), (now - ACTIVE_AGE_S, []))
        if now - at < ACTIVE_AGE_S:
            return known
        tasks = self._lists.active()
        if not keys or not LIVE_KEYS.isdisjoint(keys):
            await self._refresh_all(tasks)
        found = list(await self.describe(tasks, keys))
        if tasks == self._lists.active():
            if len(self._active) >= MAX_ACTIVE:
                self._active.clear()
            self._active[tuple(keys)] = now, found
        return found

    async def refresh(self, task: Task) -> LiveResource | None:
        """Ask the node that runs the task, and return its answer or the last known one."""
        if is_active(task):
            with contextlib.suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(LIVE_TIMEOUT_S):
                    answer = await self._live_details.fetch(task.id, relayed=False)
                if answer.running:
                    _keep(self._live, task.id, answer)
        return self.latest(task)

    async def _refresh_all(self, tasks: Iterable[Task]) -> None:
        """Refresh the active torrents that have not been for a while: the table has neither their files nor their peers."""
        now = asyncio.get_running_loop().time()
        self._asked_at = {task_id: at for task_id, at in self._asked_at.items() if now - at < MAX_AGE_S}
        due = (task for task in tasks if is_active(task) and task.id not in self._asked_at and _is_document(task))
        chosen = list(islice(due, MAX_AT_ONCE))
        self._asked_at |= {task.id: now for task in chosen}
        await asyncio.gather(*map(self.refresh, chosen))

    def latest(self, task: Task) -> LiveResource | None:
        """Return the last answer about an unfinished task."""
        return self._live.get(task.id) if task.result is None else None

    async def _torrents_of(self, tasks: Iterable[Task]) -> dict[str, Torrent]:
        """Return the uploaded torrents of these tasks by digest, as far as they can be read soon."""
        documents = {
            document.digest: document
            for task in tasks
            if (document := task.spec.document) is not None and document.kind == "torrent"
        }
        missing = [document for digest, document in documents.items() if digest not in self._torrents]
        clock = asyncio.get_running_loop().time
        deadline = clock() + TORRENT_TIMEOUT_S
        for document in missing:
            if clock() < deadline:
                await self._read(document, deadline)
        return {digest: self._torrents[digest] for digest in documents if digest in self._torrents}

    async def _read(self, document: Document, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await self._documents.ensure_local(document.digest)
            # Parsing has no deadline: it can't be stopped, and the client would get a wrong list of files.
            torrent = await self._documents.read_torrent(document)
        except (AriaClusterError, TimeoutError):
            return
        _keep(self._torrents, document.digest, torrent)


def _is_document(task: Task) -> bool:
    return any(map(task_validation.is_document, task.spec.urls))


def _keep(known: OrderedDict[str, T], key: str, value: T) -> None:
    known[key] = value
    known.move_to_end(key)
    if len(known) > MAX_KEPT:
        known.popitem(last=False)
