"""Files are replaced at random moments, among random faults. Each download ends with exactly one version of its file.

Use `VERSIONS_ROUNDS=50` for a long run. `VERSIONS_SEED=…` repeats the random choices of an earlier run, but not its timing.
"""

import asyncio
import os
import random
import time
from base64 import b64encode
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import cache, partial
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest

from tests.integration.gateway.downloading import LARGE, add, check_all, content, messages, wait_for
from tests.support import nodes
from tests.support.nodes import Cluster
from tests.support.servers.scripted import Request, Response, file, scripted
from tests.support.waiting import until

pytestmark = pytest.mark.integration

ROUNDS = int(os.environ.get("VERSIONS_ROUNDS", "1"))
SEED = int(os.environ.get("VERSIONS_SEED") or random.SystemRandom().randrange(2**32))

DOWNLOADS = 25
STEPS = 6
SIZE = 4_000_000
SIGNS = ("size", "strong ETag", "weak ETag", "date", "recent date")

RECENT_GAP_S = 5
"""A file that is replaced before each of four requests looks like a script that always sends the current time."""

OPTIONS = {
    "split": ["1", "2", "8"],
    "max-connection-per-server": ["1", "4"],
    "min-split-size": ["1M"],
    "use-head": ["true"],
    "enable-http-pipelining": ["true"],
    "enable-http-keep-alive": ["false"],
    "http-accept-gzip": ["true"],
    "max-tries": ["1", "20"],
    "reuse-uri": ["true", "false"],
    "stream-piece-selector": ["inorder", "random", "geom"],
    "uri-selector": ["inorder", "adaptive"],
}


@cache
def version(number: int, common_bytes: int) -> memoryview:
    return memoryview(LARGE[:common_bytes] + LARGE[common_bytes + number : SIZE + number + STEPS])


@dataclass
class ChangingFile:
    """A file on one or more mirrors. It is replaced on all at once; a response that has begun keeps its version."""

    dice: random.Random = field(repr=False)
    sign: str
    """The only difference between the headers of two versions."""
    if_range: bool
    common_bytes: int
    dates: list[int]
    """For each version so far."""
    is_reliable: bool = False

    def body(self, number: int) -> memoryview:
        return version(number, self.common_bytes)[: SIZE + (number if self.sign == "size" else 0)]

    def replace(self) -> None:
        if self.sign != "recent date":
            self.dates.append(self.dates[-1] + 1)
        elif (now := int(time.time())) > self.dates[-1] + RECENT_GAP_S * (len(self.dates) > 1):
            self.dates.append(now)

    async def respond(self, mirror: int, request: Request) -> Response:
        fault = None if self.is_reliable else self.dice.choice([None, None, None, "cut", "cut", "slow", "error"])
        if fault == "error":
            return Response(self.dice.choice([500, 502, 503]))
        if fault == "slow":
            await asyncio.sleep(self.dice.uniform(0, 2))
        number = len(self.dates) - 1
        headers = {
            "size": {},
            "strong ETag": {"ETag": f'"{mirror}-{number}"'},
            "weak ETag": {"ETag": f'W/"{mirror}-{number}"'},
        }.get(
            self.sign,
            {"Last-Modified": formatdate(self.dates[-1] - (100 * mirror if self.sign == "date" else 0), usegmt=True)},
        )
        response = file(request, self.body(number), headers, if_range=self.if_range)
        response.rate = 0 if self.is_reliable else self.dice.choice([300_000, 1_000_000, 2_000_000])
        response.cut = self.dice.randrange(2_500_000) if fault == "cut" else None
        return response


def task_fields(dice: random.Random, urls: list[str]) -> dict[str, Any]:
    options = {name: dice.choice(values) for name, values in OPTIONS.items() if dice.random() < 0.25}
    if dice.random() < 0.75:
        return {"urls": urls, "options": options}
    entry = f'<file name="f.bin">{"".join(f"<url>{url}</url>" for url in urls)}</file>'
    document = f'<?xml version="1.0"?><metalink xmlns="urn:ietf:params:xml:ns:metalink">{entry}</metalink>'
    return {"metalink": b64encode(document.encode()).decode(), "options": options}


async def disturb_task(cluster: Cluster, dice: random.Random, task_id: str, changing: ChangingFile) -> None:
    for _ in range(STEPS):
        await asyncio.sleep(dice.uniform(0.2, 2))
        node, action = dice.choice(cluster.nodes), dice.choice(["pause", "move", "retry", None])
        with suppress(aiohttp.ClientError):  # the node is being restarted
            if action:
                await node.post(f"/tasks/{task_id}/{action}", {"node": node.name} if action == "move" else None)
            await asyncio.sleep(dice.uniform(0, 0.5))
            if dice.random() < 0.35:
                changing.replace()
            if action == "pause":
                await node.post(f"/tasks/{task_id}/resume")


async def disturb_nodes(cluster: Cluster, dice: random.Random) -> None:
    for victim in dice.sample(["aria2c", "node"], 2):
        await asyncio.sleep(dice.uniform(2, 4))
        node = dice.choice(cluster.nodes)
        if victim == "aria2c":
            with suppress(ValueError, psutil.NoSuchProcess):  # an idle node has none
                (await node.aria2c()).kill()
        else:
            await node.kill()
            await node.start("--no-mdns", "--slots", str(DOWNLOADS))
    await cluster.whole()


async def finish(cluster: Cluster, task_id: str, changing: ChangingFile) -> None:
    """The faults may have made the task fail. Without them, it must complete."""
    node = cluster.nodes[0]
    await node.post(f"/tasks/{task_id}/resume")
    task = await wait_for(node, task_id, lambda _: False, timeout=60)
    if task["status"] == "failed":
        await node.post(f"/tasks/{task_id}/retry")
        task = await wait_for(node, task_id, lambda _: False, timeout=60)
    assert task["status"] == "completed", messages(task)

    async def is_settled() -> bool:
        task.update((await node.get(f"/tasks/{task_id}"))[1])
        return not task["transfers"] and not any(place["temporary"] for place in task["locations"])

    await until(is_settled, "a move of the completed file has ended")
    data = await content(cluster.node(task["locations"][0]["node"]["name"]), task)
    is_one_version = any(data == bytes(changing.body(number)) for number in range(len(changing.dates)))
    assert is_one_version, f"{changing}: {messages(task)}"
    await node.call("DELETE", f"/tasks/{task_id}?data=true")


@pytest.mark.slow
@pytest.mark.parametrize("round_number", range(ROUNDS))
async def test_completed_file_is_one_version(tmp_path: Path, round_number: int) -> None:
    print(f"VERSIONS_SEED={SEED + round_number}")  # noqa: T201
    dice = random.Random(SEED + round_number)
    async with AsyncExitStack() as servers, nodes.cluster(tmp_path, 2, slots=DOWNLOADS) as cluster:
        assert (await cluster.nodes[0].call("PATCH", "/settings", {"retry_delay": 0, "max_retry_delay": 1}))[0] == 200
        downloads: dict[str, tuple[str, ChangingFile]] = {}
        for number in range(DOWNLOADS):
            sign = SIGNS[number % len(SIGNS)]
            date = int(time.time()) - (dice.choice([0, 5]) if sign == "recent date" else 86_400)
            own_dice = random.Random(dice.random())
            changing = ChangingFile(own_dice, sign, dice.random() < 0.5, dice.choice([0, 200_000]), [date])
            mirrors = [
                await servers.enter_async_context(scripted(partial(changing.respond, mirror), f"127.0.0.{mirror + 1}"))
                for mirror in range(dice.choice([1, 1, 2, 3]))
            ]
            fields = task_fields(dice, [f"{mirror.url}/f.bin" for mirror in mirrors])
            task_id = await add(cluster.nodes[0], **fields)
            downloads[f"{task_id}, {len(mirrors)} {next(iter(fields))}, {fields['options']}"] = task_id, changing
        async with asyncio.TaskGroup() as group:
            group.create_task(disturb_nodes(cluster, random.Random(dice.random())))
            for task_id, changing in downloads.values():
                group.create_task(disturb_task(cluster, random.Random(dice.random()), task_id, changing))
        for _, changing in downloads.values():
            changing.is_reliable = True
        await check_all(lambda download: finish(cluster, *download), downloads)
