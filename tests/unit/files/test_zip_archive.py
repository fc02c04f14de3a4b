"""Zip archives, as Python's `zipfile` and the program `unzip` read them."""

import asyncio
import os
import shutil
import subprocess
import zipfile
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from ariacluster_node.files import zip_archive
from ariacluster_node.storage.interface import ManifestFile

FILES = {
    "summer ü.txt": ("2020-07-01T12:00:01Z", (2020, 7, 1, 14, 0, 0)),
    "sub/winter.txt": ("2020-01-01T12:00:00Z", (2020, 1, 1, 13, 0, 0)),
    "old.txt": ("1975-03-01T00:00:00Z", (1980, 1, 1, 0, 0, 0)),
    "future.txt": ("2050-01-01T00:00:00Z", (2050, 1, 1, 1, 0, 0)),
}
"""Each file's modification time, and what a reader shows that knows only the local time of Berlin."""


class OpenFile:
    """A file whose content is its name."""

    def __init__(self, entry: ManifestFile) -> None:
        self.entry = entry

    def pread(self, offset: int, length: int) -> bytes:
        return self.entry.name.encode()[offset : offset + min(length, 5)]

    def close(self) -> None:
        pass


def seconds(name: str) -> int:
    return int(datetime.fromisoformat(FILES[name][0]).timestamp())


@pytest.fixture(params=[zipfile.ZIP64_LIMIT, 12], ids=["small", "Zip64"])
async def archive(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", request.param)
    rows = [ManifestFile(name=name, size=len(name.encode()), modified=seconds(name) * 10**9) for name in FILES]

    def open_file(number: int) -> Any:
        return OpenFile(rows[number])

    length, blocks = await zip_archive.zip_files(dict(enumerate(rows)), open_file, "Europe/Berlin")
    path = tmp_path / "files.zip"
    assert path.write_bytes(b"".join([block async for block in blocks])) == length
    return path


async def test_archive_has_the_content_and_local_times(archive: Path) -> None:
    with zipfile.ZipFile(archive) as read:
        found = {info.filename: (read.read(info).decode(), info.date_time) for info in read.infolist()}
    assert found == {name: (name, local) for name, (_, local) in FILES.items()}


@pytest.mark.skipif(not shutil.which("unzip"), reason="needs unzip")
async def test_unzip_restores_exact_times_in_another_zone(archive: Path, tmp_path: Path) -> None:
    environ = os.environ | {"TZ": "Asia/Tokyo", "LC_ALL": "C.UTF-8"}
    await asyncio.to_thread(lambda: subprocess.run(["unzip", "-q", archive], cwd=tmp_path, env=environ, check=True))
    assert [(tmp_path / name).stat().st_mtime for name in FILES] == list(map(seconds, FILES))


async def test_length_is_exact_on_both_sides_of_the_limit_for_zip64(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 100)
    monkeypatch.setattr(zipfile, "ZIP_FILECOUNT_LIMIT", 2)
    for size in range(90, 105):
        for names in (["a" * size], ["b", "a" * size], ["c", "b", "a" * size]):
            rows = [ManifestFile(name=name, size=len(name), modified=0) for name in names]
            files = dict(enumerate(rows))
            length, blocks = await zip_archive.zip_files(files, lambda number, rows=rows: OpenFile(rows[number]), "UTC")
            assert sum([len(block) async for block in blocks]) == length
