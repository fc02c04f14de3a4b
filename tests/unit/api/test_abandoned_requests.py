"""A request keeps its slot and its share of memory while a thread works for it, even if its client has hung up."""

import asyncio
import threading
from unittest.mock import Mock

import pytest

from ariacluster.protocol import input_file
from ariacluster.protocol.requests import ImportRequest
from ariacluster_node.tasks import document_replication
from ariacluster_node.tasks.submit import Submissions
from tests.support.waiting import until


@pytest.mark.parametrize("kind", ["list", "torrent"])
async def test_cancelled_request_lasts_until_its_input_is_parsed(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    started, finish = threading.Event(), threading.Event()

    def parse(*_: object) -> None:
        started.set()
        finish.wait(10)

    monkeypatch.setattr(input_file, "read", parse)
    monkeypatch.setattr(document_replication, "describe_document", parse)
    documents = document_replication.Documents(Mock(), Mock(), Mock(), Mock())
    submissions = Submissions(Mock(), Mock(), Mock(), Mock(), documents, Mock())
    request = asyncio.create_task(
        submissions.import_list(ImportRequest(text="a"), None) if kind == "list" else documents.add(kind, "ZGU=", {})
    )
    await until(started.is_set, "the input is being parsed")
    request.cancel()
    ended_early, _ = await asyncio.wait([request], timeout=0.1)
    finish.set()
    await asyncio.wait([request])
    assert not ended_early
    assert request.cancelled()
