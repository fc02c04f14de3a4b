"""The files that the programs download."""

import random
from collections.abc import Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from tests.support.folders import files_in
from tests.support.servers import torrent


def random_files(paths: Iterable[str], size: int = 300_000) -> dict[str, bytes]:
    """Return content by path. It is new in each test, and so is the info hash of its torrent."""
    return {path: random.randbytes(size) for path in paths}


def swarm_of(
    files: Mapping[str, bytes], work: Path, *, padding: bool = False
) -> AbstractAsyncContextManager[torrent.Swarm]:
    """Seed one file, or files whose paths start with the same folder."""
    for path, content in files.items():
        (work / "seed" / path).parent.mkdir(parents=True, exist_ok=True)
        (work / "seed" / path).write_bytes(content)
    [top] = (work / "seed").iterdir()
    return torrent.swarm(top, work / "swarm", padding=padding)


def downloaded(folder: Path) -> dict[str, bytes]:
    """Return the files below the folder by path, without the control files and torrents that aria2 keeps beside them."""
    return {path: content for path, content in files_in(folder).items() if not path.endswith((".aria2", ".torrent"))}
