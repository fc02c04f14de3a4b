"""A node whose download folder is a copy of another node's, as on a cloned SD card."""

import shutil
from pathlib import Path

import pytest

from tests.integration.files.steps import SHARED_NODES, download, guest, holders, stored_on, user_files
from tests.support.nodes import Cluster
from tests.support.servers.origin import Origin

pytestmark = [*SHARED_NODES, pytest.mark.slow]


async def test_delivery_reaches_a_copied_folder(cluster: Cluster, web: Origin, tmp_path: Path) -> None:
    original = cluster.nodes[0]
    before = await download(original, web.put("/before", b"before"))
    shutil.copytree(original.downloads, tmp_path / "copy")
    async with guest(cluster, tmp_path / "copy") as clone:
        after = await download(original, web.put("/after", b"after"), deliver_to=clone.name)
        assert user_files(clone.downloads) == {"before": b"before", "after": b"after"}
        assert clone.name in holders(after)
        await stored_on(after, clone)
        await stored_on(before, original, clone)
