"""Keep access to the cluster during a long command, even if the user's own node dies.

A token or a session is valid at all nodes. But the owner token and the trust in a local user hold only at one. Such a client
keeps a ticket, and exchanges it for a login when another node refuses it.
"""

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from types import TracebackType
from typing import Self

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import host_port, is_address
from ariacluster.protocol.cluster_resources import NodeResource

TICKET_RENEWAL_S = 600.0
"""Seconds between two tickets. Each lasts an hour, so several renewals in a row may fail."""

REQUEST_TIMEOUT_S = 5.0
"""Seconds for a login or logout. The node that has died may have been the leader, and both wait for the election."""


class Failover:
    """The credentials of `client` for each node of its cluster. An async context manager, whose end ends its logins."""

    def __init__(self, client: NodeClient) -> None:
        self._client = client
        self._first_url = client.url
        self._first_token = client.token
        self._ticket = ""
        self._sessions: dict[str, str] = {}
        """The sessions from tickets, by the URL of the node. Without a leader, each is valid only there."""
        self._renewal: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
            await asyncio.wait([self._renewal])
        await asyncio.gather(*map(self._log_out, self._sessions))

    async def prepare(self, urls: Collection[str]) -> None:
        """Get a ticket if the client needs one to use the nodes at `urls`, and keep it valid."""
        self._first_token = self._client.token  # The first request may have logged the client in.
        if len(urls) > 1 and not self._first_token and self._renewal is None:
            await self._renew_ticket()
            self._renewal = asyncio.create_task(self._keep_ticket_valid())

    def token_for(self, url: str) -> str:
        """Return the token or session to send to the node at `url`, or an empty string."""
        return self._sessions.get(url, self._first_token)

    def client_for(self, url: str, deadline: float = REQUEST_TIMEOUT_S) -> NodeClient:
        """Return a new client for the node at `url`. It gives up at once if that is down."""
        return NodeClient(url, deadline=deadline, token=self.token_for(url), as_owner=True)

    def switch_to(self, url: str) -> None:
        """Send the client's further requests to the node at `url`."""
        self._client.switch_to(url, token=self.token_for(url))

    async def log_in(self, url: str) -> bool:
        """Log in with the ticket at a member that has refused the client, and return whether that has worked.

        Each node is logged in to only once, so that a login that an admin has revoked stays ended.
        """
        if not self._ticket or url == self._first_url or url in self._sessions:
            return False
        try:
            async with self.client_for(url) as other:
                self._sessions[url] = (await other.login_with_ticket(self._ticket, client="cli")).session
        except AriaClusterError:
            return False
        return True

    async def _keep_ticket_valid(self) -> None:
        while True:
            await asyncio.sleep(TICKET_RENEWAL_S)
            await self._renew_ticket()

    async def _renew_ticket(self) -> None:
        """Get a new ticket from the first node that gives one. The old one stays if none does."""
        for url in [self._first_url, *self._sessions]:
            with suppress(AriaClusterError):
                async with self.client_for(url) as node:
                    self._ticket = (await node.create_ticket()).ticket
                return

    async def _log_out(self, url: str) -> None:
        """End the session that the node at `url` has returned. If that node is down, another one can end it."""
        for node_url in dict.fromkeys([url, *self._sessions, self._first_url]):
            with suppress(AriaClusterError):
                async with NodeClient(node_url, deadline=REQUEST_TIMEOUT_S, token=self._sessions[url]) as node:
                    await node.logout()
                return


def node_urls(url: str, nodes: Iterable[NodeResource], *, with_offline: bool = False) -> list[str]:
    """Return `url`, followed by the URLs of the other nodes as fallbacks. By default, those are the online ones.

    HTTPS never falls back to HTTP, which would expose the token.
    """
    listed = [node for node in nodes if with_offline or node.status != "offline"]
    if url.startswith("https:"):
        others = [node.https_url for node in listed if node.https_url]
    else:
        addresses = (host_port(node.address, node.port) for node in listed)
        others = [f"http://{address}" for address in addresses if is_address(address)]
    return list(dict.fromkeys([url, *others]))
