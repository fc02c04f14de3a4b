"""A download folder, and the nodes that use it."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ariacluster_node.storage.finished_downloads import FinishedDownloads
from ariacluster_node.storage.staging import LocalDownloadStorage

from .steps import Nodes


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "downloads"


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(os, "fsync", lambda _: None)  # these tests would wait for thousands
    with closing(Nodes(tmp_path)) as nodes:
        yield nodes


@pytest.fixture
def folders(nodes: Nodes, root: Path) -> LocalDownloadStorage:
    return nodes.start(root)


@pytest.fixture
def without_digests(monkeypatch: pytest.MonkeyPatch) -> None:
    """Publish downloads before they are hashed, as version 0.1.0 did with large ones."""
    monkeypatch.setattr(FinishedDownloads, "_hash_in_steps", lambda *_: iter(()))
