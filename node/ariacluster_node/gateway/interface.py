"""The interface through which the node fetches the small files of a group itself, without aria2."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.system.concurrency import Throttle

MAX_SMALL_BYTES = 4 << 20
"""A file up to this size is one response, which is kept in memory and never resumed."""


class SmallFile(NamedTuple):
    """A whole file that has the size and the checksum of its entry."""

    data: bytes
    validator: str = ""
    """The ETag or Last-Modified of the response, as in `Task.validator`."""
    modified: int = 0
    """The time to give the file, in ns since the epoch; 0 for the current one."""
    is_relayed: bool = False
    """Another node has fetched it, and has counted its bytes."""


class ClientRequest(NamedTuple):
    """The task, the limit and the counter that all files of one `SmallFileClient` share."""

    task_id: str
    spec: TaskSpec
    """With decrypted secrets. Its headers, options and logins go only to the servers of its `urls`."""
    local_servers: tuple[str, ...]
    """See `Job`."""
    throttle: Throttle
    """Limits the bytes that this node receives."""
    on_received: Callable[[int], None]
    """Gets the number of bytes whenever some have arrived."""


class Connection(Protocol):
    """The right to make one request at a time, from this node or through a relay."""

    async def fetch(self, entry: Entry) -> SmallFile | None:
        """Request the file once. Return None if it is a job for aria2: it is too large, or not served over HTTP.

        Raises `GatewayError`, also if the file contradicts its entry.
        """


class SmallFileClient(Protocol):
    """Fetches the files of one group from one server."""

    def connection(self) -> AbstractAsyncContextManager[Connection]:
        """Wait for a free connection. There are 8 at first, and up to 32 while more help, plus those of relays."""


SmallFileClients = Callable[[ClientRequest], SmallFileClient]
"""Creates a client. Its connections belong to the node's pool, so it needs no closing."""
