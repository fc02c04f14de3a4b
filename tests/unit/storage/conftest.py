"""A download folder, and the nodes that use it."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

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
