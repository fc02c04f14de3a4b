"""The blobs of a cache are offered while the hub's last answer calls their repository public."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ariacluster.timing import loop_time
from ariacluster_node.files import cached_blobs
from ariacluster_node.files.cached_blobs import CachedBlobs

DIGEST = "a" * 64


def started(folder: Path, *answers: bool | None) -> CachedBlobs:
    """Return the blobs of a node that has just started, and gets these answers from its hub."""
    (blobs := folder / "models--org--name" / "blobs").mkdir(parents=True, exist_ok=True)
    (blobs / DIGEST).write_bytes(b"content")
    return CachedBlobs(folder, folder / "record", AsyncMock(side_effect=answers))


async def is_offered(blobs: CachedBlobs) -> bool:
    return bool(await blobs.find([f"sha-256={DIGEST}"], loop_time() + 10))


async def test_answer_outlasts_a_restart_without_the_hub(tmp_path: Path) -> None:
    assert await is_offered(started(tmp_path, True))
    assert await is_offered(started(tmp_path, None))


@pytest.mark.parametrize("first", [None, False])
async def test_hub_is_asked_again_at_once_only_if_it_gave_no_answer(tmp_path: Path, first: bool | None) -> None:
    blobs = started(tmp_path, first, True)
    assert not await is_offered(blobs)
    assert await is_offered(blobs) == (first is None)


async def test_refusal_replaces_the_stored_answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cached_blobs, "ANSWER_S", -1)
    blobs = started(tmp_path, True, False)
    assert await is_offered(blobs)
    await is_offered(blobs)
    await asyncio.wait([blobs.questions.start("models--org--name", AsyncMock())])
    assert not await is_offered(started(tmp_path, None))
