"""Contract of the origin probe: the fake, and real HTTP."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Protocol

import pytest

from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.gateway import origin_probe
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.origin_probe import HttpOriginProbe, OriginProbe, Probe
from ariacluster_node.gateway.resolver import Resolver
from tests.support import ports
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.origin_probe import FakeOriginProbe
from tests.support.servers import nginx
from tests.support.servers.origin import serving

SIZE = 300_000


class Bench(Protocol):
    """A probe, and URLs with known responses."""

    @property
    def origins(self) -> OriginProbe: ...

    @property
    def sized(self) -> str:
        """A file of SIZE bytes with a strong ETag."""

    @property
    def missing(self) -> str:
        """404."""

    @property
    def silent(self) -> str:
        """No answer in time."""

    @property
    def nobody(self) -> str:
        """Nothing listens there."""


class Links:
    """Implement `Bench`."""

    def __init__(self, origins: OriginProbe, *, sized: str, missing: str, silent: str, nobody: str) -> None:
        self.origins = origins
        self.sized, self.missing, self.silent, self.nobody = sized, missing, silent, nobody


@asynccontextmanager
async def fake(_: Path) -> AsyncIterator[Bench]:
    links = {name: f"http://origin/{name}" for name in ("sized", "missing", "silent", "nobody")}
    answers = {
        links["sized"]: Probe(size=SIZE, validator='etag:"1"'),
        links["missing"]: Probe(is_missing=True),
    }
    yield Links(FakeOriginProbe(dict(answers)), **links)


@asynccontextmanager
async def own(_: Path) -> AsyncIterator[Bench]:
    """The real probe against the test server."""
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    origins = HttpOriginProbe(network, FakeClock())
    try:
        async with serving() as origin:
            yield Links(
                origins,
                sized=origin.url(f"/bytes/{SIZE}/x"),
                missing=origin.url("/nothing"),
                silent=origin.url(f"/bytes/{SIZE}/x", delay=30),
                nobody=f"http://127.0.0.1:{ports.free_port()}/x",
            )
    finally:
        await network.close()


@asynccontextmanager
async def before_nginx(folder: Path) -> AsyncIterator[Bench]:
    """The real probe against nginx."""
    (served := folder / "served").mkdir()
    (served / "x").write_bytes(b"\0" * SIZE)
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    origins = HttpOriginProbe(network, FakeClock())
    try:
        async with nginx.origin(served, folder / "nginx") as server, serving() as other:
            yield Links(
                origins,
                sized=server.url("x"),
                missing=server.url("nothing"),
                silent=other.url("/bytes/1/x", delay=30),
                nobody=f"http://127.0.0.1:{ports.free_port()}/x",
            )
    finally:
        await network.close()


@pytest.fixture(params=[fake, own, pytest.param(before_nginx, marks=pytest.mark.integration)])
async def bench(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Bench]:
    monkeypatch.setattr(origin_probe, "ANSWER_TIMEOUT_S", 1.0)
    async with request.param(tmp_path) as bench:
        yield bench


def spec(*urls: str, **fields: object) -> TaskSpec:
    return TaskSpec(urls=urls, **fields)


async def test_probe_returns_size_and_validator(bench: Bench) -> None:
    first = await bench.origins.probe(spec(bench.sized))
    assert first is not None
    assert first.size == SIZE
    assert first.validator.startswith('etag:"')
    assert await bench.origins.probe(spec(bench.sized)) == first, "the same content gives the same result"


async def test_first_supported_link_is_probed(bench: Bench) -> None:
    probe = await bench.origins.probe(spec("ftp://origin/x", bench.sized, bench.missing))
    assert probe is not None and probe.size == SIZE


async def test_missing_file_has_no_size(bench: Bench) -> None:
    assert await bench.origins.probe(spec(bench.missing)) == Probe(is_missing=True)


async def test_unresponsive_origin_gives_an_empty_result(bench: Bench) -> None:
    assert await bench.origins.probe(spec(bench.silent)) is None
    assert await bench.origins.probe(spec(bench.nobody)) is None


async def test_documents_and_other_schemes_are_not_probed(bench: Bench) -> None:
    for nobody in (
        spec("ftp://origin/x"),
        spec("sftp://origin/x"),
        spec("magnet:?xt=urn:btih:" + "0" * 40),
        spec("http://origin/a.torrent"),
        spec(bench.sized, "http://origin/a.META4?x=1"),
        spec(bench.sized, out="a.metalink"),
    ):
        assert await bench.origins.probe(nobody) is None
