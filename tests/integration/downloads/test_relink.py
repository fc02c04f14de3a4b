"""A download resumes and keeps its file name when its new link has a different name."""

import hashlib
import random
from pathlib import Path

import pytest

from tests.support import nodes
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

BODY = random.Random(5).randbytes(12_000_000)
SPARE = 2 * 1024 * 1024
"""Bytes that may be downloaded twice because aria2 had not saved them yet."""


async def test_relink_to_another_name_resumes_the_partial_file(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        old, new = origin.put("/old/disk.iso", BODY), origin.put("/new/6f1c2a", BODY)
        origin.throttle("/old/disk.iso", 600_000)
        origin.throttle("/new/6f1c2a", 3_000_000)  # or bytes that aria2 never reads would count as served
        _, task = await node.post("/tasks", {"url": old})

        async def half() -> bool:
            return bool((await node.get(f"/tasks/{task['id']}"))[1]["completed_bytes"] > 4_000_000)

        await until(half, "a third of it is there")
        status, known = await node.post(f"/tasks/{task['id']}/relink", {"url": new})
        assert status == 200, known
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["error_message"]) == ("completed", None)
        assert hashlib.sha256(cluster.path(done).read_bytes()).digest() == hashlib.sha256(BODY).digest()
        assert cluster.path(done).name == "disk.iso"
        assert origin.served["/new/6f1c2a"] <= len(BODY) - 4_000_000 + SPARE, "the bytes that were there were kept"
        assert [path.name for path in node.downloads.iterdir() if not path.name.startswith(".")] == ["disk.iso"]
