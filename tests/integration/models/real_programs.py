"""Run the programs that `scripts/test --slow` installs, so that they reach no server but the one under test."""

import json
import secrets
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.integration.models.hub_mirror_steps import endpoint
from tests.support import ports, processes
from tests.support.cli import Ran
from tests.support.folders import content_of
from tests.support.hub_client import HubClient
from tests.support.nodes import Node
from tests.support.servers.hub import Hub

_DEAD_PROXY = dict.fromkeys(["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"], "http://127.0.0.1:9")
"""Nothing listens there. A program goes through it to all servers that `no_proxy` doesn't name."""

_JAVASCRIPT_PRELUDE = """
const hub = require(process.argv[1]);
const hubUrl = process.env.HF_ENDPOINT;
// Node.js ignores proxies, so this keeps it from other servers.
const realFetch = fetch;
globalThis.fetch = (url, options) => {
    if (!process.env.no_proxy.split(",").includes(new URL(url).hostname)) throw new Error(`Another server: ${url}`);
    return realFetch(url, options);
};
"""


def installed(path: str) -> Path:
    """Return a path below `.venv`, or skip the test."""
    found = Path(sys.prefix, path)
    if not found.exists():
        pytest.skip(f"no {found}: run scripts/test --slow, with npm and micromamba")
    return found


def hub_client(served: Hub, work: Path) -> HubClient:
    """Return a client with an empty cache that reaches only the hub and its CDN."""
    return _confined_client(served.site.url, "127.0.0.1,127.0.0.2", work)


def mirror_client(node: Node, work: Path) -> HubClient:
    """Return a client with an empty cache. It reaches only `localhost`, so a link that leads to the hub fails."""
    return _confined_client(endpoint(node).replace("127.0.0.1", "localhost"), "localhost", work)


def _confined_client(url: str, hosts: str, work: Path) -> HubClient:
    return HubClient(work / f"client-{secrets.token_hex(4)}", url, environ=_DEAD_PROXY | {"no_proxy": hosts})


async def run_python(client: HubClient, python: str | Path, script: str, *arguments: str) -> Any:
    """Return the JSON that the script prints last."""
    return _printed(await client.run(python, "-c", script, *arguments))


async def run_javascript(client: HubClient, script: str, *arguments: str) -> Any:
    """Return the JSON that the script prints last. It has `hub`, `hubUrl`, and its arguments from `process.argv[2]` on."""
    package = installed("hub-js/node_modules/@huggingface/hub")
    node = shutil.which("node") or pytest.skip("no Node.js on this machine")
    return _printed(await client.run(node, "--eval", _JAVASCRIPT_PRELUDE + script, package, *arguments))


async def run_llama_cpp(client: HubClient, model: str) -> Ran:
    """Load `ORG/NAME:TAG`, and generate two tokens."""
    options = ["--prompt", "Hello", "--predict", "2", "--threads", "1", "--no-conversation"]
    return await client.run(installed("gguf/bin/llama-completion"), "-hf", model, *options)


def _printed(ran: Ran) -> Any:
    assert ran.code == 0, ran.err
    return json.loads(ran.out.splitlines()[-1])


@dataclass
class Ollama:
    """Made by `ollama`."""

    program: Path
    home: Path
    environ: dict[str, str]

    async def run(self, *arguments: str) -> tuple[int, str]:
        """Return the exit code and the output of a command."""
        async with processes.running([self.program, *arguments], self.home, env=self.environ) as command:
            return await command.wait(timeout=120), await command.text()

    async def output_of(self, *arguments: str) -> str:
        code, output = await self.run(*arguments)
        assert code == 0, output[-1000:]
        return output

    async def pull(self, name: str) -> None:
        await self.output_of("pull", "--insecure", name)

    async def refusal(self, name: str) -> str:
        """Return the error that a pull prints."""
        code, output = await self.run("pull", "--insecure", name)
        assert code == 1, output[-1000:]
        return output.partition("Error:")[2]

    def has_blob(self, content: bytes) -> bool:
        blobs = (self.home / "models" / "blobs").iterdir()
        return any(blob.stat().st_size == len(content) and content_of(blob) == content for blob in blobs)


@asynccontextmanager
async def ollama(work: Path) -> AsyncIterator[Ollama]:
    """Run a server of Ollama that has no models. Go uses no proxy for loopback, so it reaches both hub and mirror."""
    program, port = installed("gguf/bin/ollama"), ports.free_port()
    home = work / f"ollama-{port}"
    environ = _DEAD_PROXY | {
        "no_proxy": "",
        "NO_PROXY": "",
        "HOME": str(home),
        "OLLAMA_MODELS": str(home / "models"),
        "OLLAMA_HOST": f"127.0.0.1:{port}",
        "OLLAMA_NO_CLOUD": "1",
    }
    async with processes.running([program, "serve"], home, name="server", env=environ) as server:
        await server.wait_until(lambda: ports.listens(port), "Ollama listens")
        yield Ollama(program, home, environ)
