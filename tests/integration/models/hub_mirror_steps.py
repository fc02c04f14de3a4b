"""What the tests of the mirror share: a hub for each test, and the requests of clients."""

import asyncio
import json
import random
import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
from yarl import URL

from ariacluster.protocol import routes
from tests.integration.files.steps import ask, completed
from tests.support.hub_client import HubClient
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import Hub, hub
from tests.support.waiting import guard, until

MB = 1_000_000

LARGE = 5 * MB
"""A file of this size goes through aria2c."""

WEIGHTS = "model.safetensors"
GGUF = "model-Q4_K_M.gguf"


class Reply(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def error(self) -> tuple[int, str]:
        """The two values from which a client chooses its exception."""
        return self.status, self.headers.get("X-Error-Code", "")


def new_bytes(size: int) -> bytes:
    """Return content that no other test has, because the mirror finds files by their digests."""
    return random.Random().randbytes(size)


def new_model(weights_size: int = LARGE) -> dict[str, bytes]:
    """Return a model with a file of each kind: empty, in Git, large but fetched by the node, and fetched by aria2c."""
    return {
        ".empty": b"",
        "config.json": new_bytes(100),
        "pooling/é #?%41+.json": new_bytes(100),
        "tokenizer.json": new_bytes(50_000),
        WEIGHTS: new_bytes(weights_size),
    }


def endpoint(node: Node) -> str:
    return f"http://{node.address}{routes.HUB_MIRROR}"


def new_client(node: Node, work: Path, token: str = "") -> HubClient:
    """Return a client with an empty cache that uses this node as its hub."""
    return HubClient(work / f"client-{secrets.token_hex(4)}", endpoint(node), token)


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


async def configure(cluster: Cluster, **settings: Any) -> None:
    """Change settings as an owner, and wait until all nodes have them."""
    first = cluster.living()[0]
    status, changed = await first.call("PATCH", routes.SETTINGS, settings, bearer(first.token))
    assert status == 200, changed

    async def is_everywhere() -> bool:
        shown = [(await node.call("GET", routes.SETTINGS, None, bearer(node.token)))[1] for node in cluster.living()]
        return all(other[name] == changed[name] for other in shown for name in settings)

    await until(is_everywhere, "all nodes have the settings")


@asynccontextmanager
async def upstream(cluster: Cluster, files: dict[str, bytes], kind: str = "") -> AsyncIterator[Hub]:
    """Serve a new repository as the cluster's hub. `kind` is empty or `datasets/`. In the end, all tasks are deleted."""
    async with hub(f"{kind}org/model-{secrets.token_hex(4)}", files) as served:
        served.has_xet = True
        await configure(cluster, hf_endpoint=served.site.url)
        try:
            yield served
        finally:
            node = cluster.living()[0]
            for task in (await node.call("GET", routes.TASKS, None, bearer(node.token)))[1]:
                await node.call("DELETE", f"/tasks/{task['id']}?data=true", None, bearer(node.token))


@asynccontextmanager
async def opened(
    node: Node, path: str, method: str = "GET", headers: Mapping[str, str] | None = None
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Send a request to the mirror. The path is sent exactly as it is given."""
    url, timeout = URL(f"{endpoint(node)}/{path}", encoded=True), aiohttp.ClientTimeout(guard())
    async with (
        aiohttp.ClientSession(timeout=timeout) as session,
        session.request(method, url, headers=headers) as response,
    ):
        yield response


async def request(node: Node, path: str, method: str = "GET", headers: Mapping[str, str] | None = None) -> Reply:
    async with opened(node, path, method, headers) as response:
        return Reply(response.status, response.headers, await response.read())


async def registry(node: Node, path: str, method: str = "GET", headers: Mapping[str, str] | None = None) -> Reply:
    """Send a request to the node's registry for Ollama."""
    async with (
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(guard())) as session,
        session.request(method, f"http://{node.address}{routes.OLLAMA_REGISTRY}/{path}", headers=headers) as response,
    ):
        return Reply(response.status, response.headers, await response.read())


async def pull(node: Node, served: Hub) -> list[bytes]:
    """Get the model `Q4_K_M` with the requests of Ollama. Return its blobs, the weights first."""
    reply = await registry(node, f"{served.repository}/manifests/Q4_K_M")
    assert reply.status == 200, reply
    manifest, blobs = json.loads(reply.body), []
    for blob in (*manifest["layers"], manifest["config"]):
        path = f"{served.repository}/blobs/{blob['digest']}"
        head = await registry(node, path, "HEAD")
        assert (int(head.headers["Content-Length"]), head.headers["Location"]) == (blob["size"], f"/v2/{path}"), head
        # The last range is as short as a look at a file of the hub.
        cut = blob["size"] * 24 // 25
        ranges = f"bytes=0-{cut - 1}", f"bytes={cut}-{blob['size'] - 1}"
        parts = await asyncio.gather(*(registry(node, path, headers={"Range": span}) for span in ranges))
        blobs.append(b"".join(part.body for part in parts))
        assert f"sha256:{sha256(blobs[-1]).hexdigest()}" == blob["digest"], parts
    return blobs


def blob_of(served: Hub, content: bytes) -> str:
    """Return the path in the registry at which a repository would have this content."""
    return f"{served.repository}/blobs/sha256:{sha256(content).hexdigest()}"


def tokens_sent(served: Hub) -> set[str]:
    """Return the values of the header `Authorization` that the hub or its CDN have got."""
    requests = (*served.site.requests, *served.cdn.requests)
    return {sent.headers["Authorization"] for sent in requests if "Authorization" in sent.headers}


def resolve(served: Hub, path: str, revision: str = "main") -> str:
    """Return the path of a file below the endpoint."""
    return f"{served.repository}/resolve/{revision}/{path}"


async def fetch(node: Node, served: Hub, path: str, revision: str = "main") -> bytes:
    """Return a file, which the mirror must send."""
    reply = await request(node, resolve(served, path, revision))
    assert reply.status == 200, reply
    return reply.body


async def tasks(node: Node) -> list[Any]:
    return list(await ask(node, "GET", routes.TASKS))


async def settled(cluster: Cluster) -> list[Any]:
    """Return all tasks once each node shows them as completed. A client may have its last byte a moment earlier."""
    for node in cluster.living():
        for task in await tasks(node):
            await completed(node, task)
    return await tasks(cluster.living()[0])


async def add_model(cluster: Cluster, served: Hub, **fields: Any) -> Any:
    """Add the model as a user does, and return its group once each node shows it as completed."""
    added = await ask(cluster.nodes[0], "POST", "/groups", {"url": f"hf://{served.repository}", **fields})
    shown = [await completed(node, added["task"]) for node in cluster.living()]
    return shown[0]


def assert_sent_once(served: Hub, files: dict[str, bytes]) -> None:
    for path, content in files.items():
        assert len(content) <= served.sent[path] <= 1.01 * len(content), path
