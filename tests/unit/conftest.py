"""Fixtures: a node with the real API, a client, and the command line."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from structlog.testing import capture_logs

from ariacluster.cli.main import main
from ariacluster.client.client import NodeClient
from tests.support.cli import Ran, Run
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.waiting import guard


@pytest.fixture
async def site() -> AsyncIterator[ServedSite]:
    """A cluster of the node `alpha`, in which only the test assigns tasks."""
    with capture_logs():  # the node's log would mix with the output of the CLI
        async with served_site("alpha", scheduling=False) as site:
            yield site


@pytest.fixture
def api(site: ServedSite) -> ServedApi:
    return site.apis["alpha"]


@pytest.fixture
async def client(api: ServedApi) -> AsyncIterator[NodeClient]:
    async with NodeClient(api.url) as client:
        yield client


@pytest.fixture
def run(api: ServedApi, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Run:
    """Run the CLI in this process, which is ten times faster than a subprocess."""
    monkeypatch.setenv("ARIACLUSTER_URL", api.url)
    for name in ("COLUMNS", "FORCE_COLOR", "NO_COLOR"):
        monkeypatch.delenv(name, raising=False)

    async def run(*arguments: str) -> Ran:
        capsys.readouterr()
        code = await asyncio.wait_for(asyncio.to_thread(main, arguments), guard(30))
        return Ran(code, *capsys.readouterr())

    return run
