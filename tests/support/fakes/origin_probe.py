"""An origin probe with scripted results."""

import asyncio
from urllib.parse import urlsplit

from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import DOCUMENTS
from ariacluster_node.gateway.origin_probe import Probe


class FakeOriginProbe:
    """Implement `OriginProbe`. `answers` is keyed by the first HTTP URL; the default is `otherwise`.

    `asked`: all probed URLs, in order. `in_flight` and `most`: the current and peak number of probes. Probes block
    between `hold` and `unblock`.
    """

    def __init__(self, answers: dict[str, Probe | None] | None = None) -> None:
        self.answers = answers or {}
        self.otherwise: Probe | None = None
        self.all_away = False
        """The result of `away`."""
        self.asked: list[str] = []
        self.in_flight = 0
        self.most = 0
        self._free = asyncio.Event()
        self._free.set()

    def hold(self) -> None:
        """Block all new probes."""
        self._free.clear()

    def unblock(self) -> None:
        """Unblock waiting and future probes."""
        self._free.set()

    async def probe(
        self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), with_get: bool = False
    ) -> Probe | None:
        url = _link(spec)
        if url is None or _names_a_document(spec):
            return None
        self.asked.append(url)
        self.in_flight += 1
        self.most = max(self.most, self.in_flight)
        try:
            await self._free.wait()
            await asyncio.sleep(0)
        finally:
            self.in_flight -= 1
        return self.answers.get(url, self.otherwise)

    async def connection_error(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> str:
        return "Connection refused" if self.all_away else ""


def _link(spec: TaskSpec) -> str | None:
    return next((url for url in spec.urls if urlsplit(url).scheme in ("http", "https")), None)


def _names_a_document(spec: TaskSpec) -> bool:
    paths = [urlsplit(url).path for url in spec.urls]
    return any(name.lower().endswith(DOCUMENTS) for name in (*paths, spec.out or ""))
