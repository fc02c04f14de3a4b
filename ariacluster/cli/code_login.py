"""Log the command line in with a code, if it runs on a machine without a node or as another user than the node."""

import asyncio
import time
from contextlib import suppress
from urllib.parse import urlsplit

from msgspec.structs import replace

from ariacluster.cli.output import Output
from ariacluster.cli.prompt import can_ask
from ariacluster.client import saved_logins
from ariacluster.client.address import TOKEN_VARIABLE, URL_VARIABLE
from ariacluster.client.client import NodeClient
from ariacluster.client.failover import node_urls
from ariacluster.client.saved_logins import SavedLogin
from ariacluster.client.transport import NotReached
from ariacluster.domain.errors import AriaClusterError, InvalidInput, Unauthorized
from ariacluster.messages import message, to_text
from ariacluster.protocol.codes import new_code
from ariacluster.protocol.lock import AccessResource

POLL_INTERVAL_S = 2.0
"""Seconds between two attempts with a code. `ariacluster allow` waits long enough for several of them."""

MAX_WAIT_S = 15 * 60.0
"""Seconds for which a command waits until somebody allows its code."""


class CodeLogin:
    """The login at the node at `url`. `is_discovered` says that mDNS has found that node, so anybody could pose as it."""

    def __init__(self, url: str, output: Output, *, is_discovered: bool) -> None:
        self._url = url
        self._output = output
        self._dialed = (urlsplit(url).hostname or "").partition("%")[0] if is_discovered else ""
        self._login: asyncio.Task[str] | None = None

    async def resume(self, client: NodeClient, saved: SavedLogin) -> None:
        """Give the client a saved session, unless the node refuses it, and update the list of its cluster's nodes."""
        try:
            nodes = await client.with_token(saved.session).nodes()
        except Unauthorized:
            return  # The next request leads to a new code. The session is kept until then, because this node may be behind.
        except NotReached:
            raise
        except AriaClusterError:
            nodes = []
        client.switch_to(self._url, token=saved.session)
        members = sorted(node_urls(self._url, nodes, with_offline=True))
        if nodes and members != saved.members:
            with suppress(OSError):
                saved_logins.save(replace(saved, members=members))

    async def log_in(self, client: NodeClient) -> str:
        """Show a code, and return the session once an admin has allowed it. The client sends it from then on.

        Raises `Unauthorized` with the code if there is no terminal in which to wait. Concurrent calls share one code.
        """
        if client.url != self._url:
            return ""  # A long command has moved on to another node, where it uses a ticket.
        if self._login is None:
            self._login = asyncio.create_task(self._log_in(client))
        return await self._login

    async def _log_in(self, client: NodeClient) -> str:
        anonymous = client.with_token("")
        saved = saved_logins.load(self._url)
        if not saved.code:
            saved = replace(saved, code=new_code())
            self._save(saved)
        session = await self._try(anonymous, saved.code) or await self._wait(anonymous, saved.code)
        client.switch_to(self._url, token=session)
        await self._keep(client)
        return session

    async def _try(self, client: NodeClient, code: str) -> str:
        """Return the session for the code; empty if nobody has allowed it yet."""
        try:
            return (await client.login_with_code(code, client="cli", dialed=self._dialed)).session
        except Unauthorized as error:
            if error.message == message("allow.unproven", url=self._url):
                raise
            return ""
        except InvalidInput:  # A node of version 0.1.0 knows no codes.
            raise Unauthorized("client.old_node", url=self._url) from None

    async def _wait(self, client: NodeClient, code: str) -> str:
        if can_ask(self._output):
            self._output.say(to_text(message("allow.command_line", url=self._url, code=code)))
            self._output.say("Waiting … Ctrl-C stops.", style="dim")
            ends = time.monotonic() + MAX_WAIT_S
            while time.monotonic() < ends:
                await asyncio.sleep(POLL_INTERVAL_S)
                with suppress(NotReached):  # The node may be restarting.
                    if session := await self._try(client, code):
                        self._output.say("This command line is allowed.", style="dim")
                        return session
        raise Unauthorized("allow.command_line_again", url=self._url, code=code)

    async def _keep(self, client: NodeClient) -> None:
        """Save the client's new session in place of all older ones for its cluster."""
        login = SavedLogin(url=self._url, session=client.token)
        self._save(login)  # The code is used up, so the session must not get lost if one of the next requests fails.
        with suppress(AriaClusterError, OSError):
            cluster_id = (await client.access()).cluster_id
            members = sorted(node_urls(self._url, await client.nodes(), with_offline=True))
            saved_logins.save(replace(login, cluster_id=cluster_id, members=members))
            for older in saved_logins.sessions():
                if older.url != self._url and older.cluster_id == cluster_id:
                    saved_logins.forget(older.url)

    def _save(self, login: SavedLogin) -> None:
        try:
            saved_logins.save(login)
        except OSError as error:
            self._output.say(
                f"Can't save the login in {saved_logins.folder()}: {error.strerror}. The next command needs a new code. "
                f"To avoid that, set {URL_VARIABLE}, and {TOKEN_VARIABLE} to a token from `ariacluster token create NAME`.",
                style="yellow",
            )


async def require_access(client: NodeClient) -> AccessResource:
    """Return the rights of the client, which logs in first if it has none. Raises `Unauthorized`."""
    if (access := await client.access()).scope is not None:
        return access
    await client.status()  # Everybody may ask for their rights, but the refusal of this request starts the login.
    return await client.access()
