"""Access to the nodes while some of them are down."""

import asyncio
import math
import random
import time
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import aiohttp

from ariacluster.domain.errors import ListingFailed
from ariacluster.protocol.routes import IDEMPOTENCY_KEY
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.lab.machine import NODE_MODULE
from tests.support import locked

POLL_S = 0.3

_FLAGS = ("--node-timeout", "6")
"""Shorter than most faults, so that other nodes take over."""

_RECONNECT_S = 3.0
"""Time for which a host may still find no route after its link is back, because its ARP requests went unanswered."""


class Cluster:
    """The nodes of a lab. The `survivors` are never stopped, because a restart would hide a leak."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.hosts = lab.hosts
        self.survivors, self.mortals = lab.hosts[:2], lab.hosts[2:]
        self._headers: dict[str, str] = {}
        self._offline_until = dict.fromkeys(lab.hosts, -math.inf)

    async def log_in(self) -> None:
        """Use one token from now on. The owner tokens change with each start, also while a request is on its way."""
        token = await self.hosts[0].post("/tokens", {"name": "soak", "scope": "admin"})
        self._headers = {"Authorization": f"Bearer {token['token']}"}

    async def start(self, host: Host) -> None:
        """Start a locked node. The last host is a desktop, which loses its vote when it falls silent."""
        machine = "desktop" if host is self.hosts[-1] else "server"
        busy, other = self.survivors
        module = {busy: "tests.lab.soak.busy_node", other: "tests.lab.soak.measured_node"}.get(host, NODE_MODULE)
        await host.start(*_FLAGS, "--machine", machine, module=module, env=locked.SETTINGS)

    @contextmanager
    def offline(self, host: Host) -> Iterator[None]:
        """Note that a host can't reach the origin during this block, so that it may fail to list a folder."""
        self._offline_until[host] = math.inf
        yield
        self._offline_until[host] = time.monotonic() + _RECONNECT_S

    async def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        via: Host | None = None,
        key: str = "",
        ignore: Container[int] = (),
    ) -> Any:
        """Repeat a request until the answer is definite. Return None for a status in `ignore`; fail for other errors."""
        headers = self._headers | ({IDEMPOTENCY_KEY: key} if key else {})
        while True:
            host = via or random.choice(await self.lab.running() or self.hosts)
            sent_at = time.monotonic()
            with suppress(aiohttp.ClientError, OSError):
                async with (
                    host.session() as session,
                    session.request(method, path, json=body, headers=headers) as response,
                ):
                    status, answer = response.status, await response.json(content_type=None)
                if method != "GET":
                    self.log(f"{host.name} {method} {path} {body}: {status}")
                if status < 300:
                    return answer
                if status in ignore:
                    return None
                is_excused = answer.get("code") == ListingFailed.code and sent_at < self._offline_until[host]
                assert is_excused or status in (408, 429, 503, 504), (
                    f"{host.name} answers {method} {path} with {answer}"
                )
            await asyncio.sleep(POLL_S)

    async def tasks(self, *, fresh: bool, via: Host | None = None) -> list[dict[str, Any]]:
        return list(await self.request("GET", f"/tasks?limit=1000&fresh={str(fresh).lower()}", via=via))

    def log(self, event: str) -> None:
        log_event(self.lab.folder, event)


def log_event(folder: Path, event: str) -> None:
    """Write to `soak.log`, in a form that you can sort together with the logs of the nodes."""
    with (folder / "soak.log").open("a") as file:
        file.write(f"timestamp={datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ} {event}\n")
