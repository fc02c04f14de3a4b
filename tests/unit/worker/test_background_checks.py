import asyncio

import pytest

from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import is_document
from ariacluster_node.gateway.origin_probe import Probe
from ariacluster_node.worker import background_checks
from ariacluster_node.worker.background_checks import BackgroundChecks, CheckKind, CheckResult
from tests.support.fakes.download_storage import FakeDownloadStorage
from tests.support.fakes.origin_probe import FakeOriginProbe
from tests.support.waiting import until

URL = "http://origin/file.bin"
PROBE = Probe(size=7)


def row(number: int = 1, *urls: str, attempt: int = 1, size: int = 0, validator: str = "") -> Task:
    spec = TaskSpec(urls=urls or (URL,))
    return Task(
        id=f"{number:016x}",
        spec=spec,
        seq=1,
        attempt=attempt,
        size=size,
        validator=validator,
        created_at=0,
        updated_at=0,
    )


async def test_result_is_kept_until_taken() -> None:
    known = asyncio.Event()
    asking = BackgroundChecks(FakeOriginProbe({URL: PROBE}), FakeDownloadStorage(), on_answer=known.set)
    async with asyncio.TaskGroup() as group:
        asking.attach(group)
        assert asking.result(CheckKind.SOURCE, row()) is None
        await known.wait()
        assert asking.result(CheckKind.SOURCE, row()) == CheckResult(PROBE)


async def test_unwanted_checks_are_cancelled() -> None:
    origins = FakeOriginProbe({URL: PROBE})
    asking = BackgroundChecks(origins, FakeDownloadStorage())
    async with asyncio.TaskGroup() as group:
        asking.attach(group)
        origins.hold()
        for task in (row(1), row(2), row(2, attempt=2)):
            asking.result(CheckKind.SOURCE, task)
        await until(lambda: origins.in_flight == 3)
        asking.keep_only({(row(2).id, 2)})
        await until(lambda: origins.in_flight == 1)
        origins.unblock()
        await until(lambda: asking.result(CheckKind.SOURCE, row(2, attempt=2)) == CheckResult(PROBE))


async def test_number_of_concurrent_checks_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(background_checks, "MAX_CONCURRENT_CHECKS", 3)
    origins = FakeOriginProbe({URL: PROBE})
    asking = BackgroundChecks(origins, FakeDownloadStorage())
    async with asyncio.TaskGroup() as group:
        asking.attach(group)
        tasks = [row(number) for number in range(10)]
        for task in tasks:
            asking.result(CheckKind.SOURCE, task)
        await until(lambda: len(origins.asked) == 10 and not origins.in_flight)
        assert [asking.result(CheckKind.SOURCE, task) for task in tasks] == [CheckResult(PROBE)] * 10
    assert origins.most == 3


@pytest.mark.parametrize(
    ("url", "document"),
    [
        (URL, False),
        ("http://origin/a.torrent", True),
        ("http://origin/a.Meta4?x=y", True),
        ("magnet:?xt=urn:btih:0", True),
        ("http://origin/a.torrent.zip", False),
    ],
)
def test_document_links_are_recognized(url: str, document: bool) -> None:
    assert any(map(is_document, row(1, url).spec.urls)) is document
