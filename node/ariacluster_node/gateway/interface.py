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
    """A completely downloaded small file, which has the size and the checksum that its listing gives."""

    data: bytes
    validator: str = ""
    """The ETag or Last-Modified of the response, as in `Task.validator`."""
    modified: int = 0
    """The modification time to give the file, in ns since the epoch; 0 for the current time."""


class ClientRequest(NamedTuple):
    """The task, the limit and the counter that all files of one `SmallFileClient` share."""

    task_id: str
    spec: TaskSpec
    """The group's request, with decrypted secrets. Its headers, options and logins go only to the servers of its `urls`."""
    local_servers: tuple[str, ...]
    """The servers on this machine (`host:port`) that the node's owner has allowed for this task."""
    throttle: Throttle
    """Limits the bytes that this node receives."""
    on_received: Callable[[int, bool], None]
    """Is called with the number of bytes whenever some have arrived, and with whether a relay has fetched them."""


class Connection(Protocol):
    """The right to make one request at a time, from this node or through a relay."""

    async def fetch(self, entry: Entry) -> SmallFile | None:
        """Request a file once. Return None if aria2 must download it, because it is too large or not served over HTTP.

        Raises `GatewayError`, also if the file has another size or checksum than its entry.
        """


class SmallFileClient(Protocol):
    """Fetches the files of one group from one server."""

    def connection(self) -> AbstractAsyncContextManager[Connection]:
        """Wait for a free connection. There are 8 at first, and up to 32 if more are faster, plus those of relays."""


SmallFileClients = Callable[[ClientRequest], SmallFileClient]
"""Creates the `SmallFileClient` for a group. Its connections belong to the node's pool, so the client needs no closing."""
