"""Run the web app for a node that doesn't start its own, such as a simulated one: `python -m tests.support.web_app URL PORT
FOLDER`. The node's owner token is in `ARIACLUSTER_TOKEN`, unless the node is a real one of this user.

The node's proxy runs in a thread of this process, so that a test can fork both at once, and stop both with one signal.
"""

import asyncio
import os
import socket
import sys
import tempfile
import threading
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from pathlib import Path
from typing import NamedTuple, cast

from aiohttp import web

from ariacluster.client import local_nodes
from ariacluster.client.address import configured_token
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol.allowed_networks import Admission
from ariacluster_node.api.server import client_limits, webapp_proxy
from ariacluster_node.api.server.local_user import is_local_user
from ariacluster_node.system.lifecycle import raise_file_limit
from ariacluster_node.system.locality import Locality
from ariacluster_ui.main import Options, run
from tests.support.fakes.locality import FakeLocality


class RunningWebApp(NamedTuple):
    """Stands in for `WebAppProcess`."""

    socket_path: str

    def in_use(self) -> AbstractAsyncContextManager[str]:
        return nullcontext(self.socket_path)


async def serve_port(listener: socket.socket, options: Options) -> None:
    node, locality = NodeClient(options.url, token=options.token), FakeLocality()

    async def local_credential(request: web.Request) -> str:
        """Stands in for `Wiring.local_credential`. Only the node knows that credential, so the owner token replaces it."""
        with suppress(AriaClusterError):  # The web app itself reports a node that doesn't answer.
            if not await is_local_user(request, cast(Locality, locality)) or (await node.access()).locked:
                return ""
        return options.token

    app = webapp_proxy.make_app(
        RunningWebApp(str(options.socket_path)),
        Admission(loopback=True),
        is_private=lambda: asyncio.sleep(0, False),
        local_credential=local_credential,
    )
    async with node, client_limits.running_server(app, listener, share=webapp_proxy.CONNECTION_SHARE):
        await asyncio.Event().wait()


def main() -> None:
    url, port, storage = sys.argv[-3:]
    token = configured_token(os.environ) or local_nodes.owner_access(url)[1]
    raise_file_limit()
    listener = socket.create_server(("127.0.0.1", int(port)), backlog=512)
    os.chdir(tempfile.mkdtemp(dir=storage))  # the absolute path may be too long for a socket
    options = Options(url=url, token=token, socket_path=Path("socket"), storage=Path(storage), loopback=True)
    proxy = threading.Thread(target=lambda: asyncio.run(serve_port(listener, options)), daemon=True)
    run(options, on_ready=proxy.start)


if __name__ == "__main__":
    main()
