"""Run the web app for a node that doesn't start its own, such as a simulated one: `python -m tests.support.web_app URL PORT
FOLDER`. The token for a locked cluster is in `ARIACLUSTER_TOKEN`."""

import os
import socket
import sys
from pathlib import Path

from ariacluster.client import local_nodes
from ariacluster.client.address import configured_token
from ariacluster_ui.main import Options, run


def main() -> None:
    url, port, storage = sys.argv[-3:]
    token = configured_token(os.environ) or local_nodes.owner_access(url)[1]
    listener = socket.create_server(("127.0.0.1", int(port)), backlog=512)
    listener.setblocking(False)
    run(Options(url=url, token=token, listener=listener, storage=Path(storage)))


if __name__ == "__main__":
    main()
