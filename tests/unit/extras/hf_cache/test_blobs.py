"""The blobs of a cache are offered while the hub's last answer calls their repository public."""

import asyncio
import os
import time
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ariacluster.timing import loop_time
from ariacluster_node.extras.hf_cache import blobs as blobs_module
from ariacluster_node.extras.hf_cache.blobs import CachedBlobs
from tests.support.waiting import until

DIGEST = "a" * 64


def started(folder: Path, *answers: bool | None) -> CachedBlobs:
    """Return the blobs of a node that has just started, and gets these answers from its hub."""
    if not (blobs := folder / "models--org--name" / "blobs").exists():
        blobs.mkdir(parents=True)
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
    monkeypatch.setattr(blobs_module, "ANSWER_S", -1)
    blobs = started(tmp_path, True, False)
    assert await is_offered(blobs)
    await is_offered(blobs)
    await asyncio.wait([blobs.questions.start("models--org--name", AsyncMock())])
    assert not await is_offered(started(tmp_path, None))


@pytest.mark.parametrize("second", [None, False, True])
async def test_answer_counts_only_for_older_blobs(tmp_path: Path, second: bool | None) -> None:
    blobs = started(tmp_path, True, second)
    assert await is_offered(blobs)
    answered_at = time.time_ns()
    newer = tmp_path / "models--org--name" / "blobs" / ("b" * 64)

    def is_written_later() -> bool:
        newer.write_bytes(b"private")
        os.utime(newer, (0, 0))
        return newer.stat().st_ctime_ns > answered_at

    await until(is_written_later)
    assert bool(await blobs.find([f"sha-256={newer.name}"], loop_time() + 10)) == bool(second)
