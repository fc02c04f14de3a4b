"""The demo's own web server, with files of random bytes."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

from aiohttp import web

from local_cluster import LOOPBACK

NAMES = ("backup.tar", "dataset.zip", "film.mkv", "linux.iso", "model.gguf", "photos.zip")

SIZE_BYTES = 16_000_000
"""The size of each file. Only a download of more than 8 MB is copied while it runs, and so survives its node."""

ADD_OPTIONS = (
    *("--option", "max-download-limit=1500K"),  # A download then takes about ten seconds, so that you can watch it.
    # Only finished pieces are copied, and eight slow connections would finish them late. With a single one, a download
    # couldn't show that its link works twice, and would wait for the killed node.
    *("--option", "split=2"),
)
"""The options of `ariacluster add` for these files."""


@contextlib.asynccontextmanager
async def serving(folder: Path) -> AsyncIterator[list[str]]:
    """Create the files in a new folder, and serve them on loopback for the length of the block. Yield their links."""
    await asyncio.to_thread(_create_files, folder)
    app = web.Application()
    app.router.add_static("/", folder)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=2.0)
    await runner.setup()
    try:
        await web.TCPSite(runner, LOOPBACK, 0).start()
        _, port = runner.addresses[0]
        yield [f"http://{LOOPBACK}:{port}/{name}" for name in NAMES]
    finally:
        await runner.cleanup()


def _create_files(folder: Path) -> None:
    folder.mkdir(parents=True)
    for name in NAMES:
        (folder / name).write_bytes(os.urandom(SIZE_BYTES))
