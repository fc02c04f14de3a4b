"""Ask a hub who may have a repository's files, before the node hands out content that it has from elsewhere."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import without_login
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.hub_links import HubFolder
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.sources.interface import Lister
from ariacluster_node.tasks.localhost_permits import LocalhostPermits

OPTIONS = {"connect-timeout": "8", "timeout": "8"}
"""The timeouts (seconds) of requests to the hub. Clients give up after 10 s, and should get the error before that."""

_ONLY_ACCESS = "?expand=sha&expand=private&expand=gated&expand=disabled"
"""The query that leaves the files out of a description. A data set may have 100,000."""

_REFUSALS = {Cause.LOGIN_NEEDED, Cause.NOT_FOUND, Cause.NO_REPOSITORY, Cause.REPOSITORY_GATED}


def description_link(repository: HubFolder) -> str:
    """Return the link at which the hub says whether a repository is public. It has no login."""
    link = without_login(repository._replace(path="").api_link("revision"))
    return link + _ONLY_ACCESS if repository.kind == "datasets" else link


def is_public_description(body: bytes) -> bool | None:
    """Return whether the hub's description lets anybody download the repository; None if it is malformed."""
    try:
        info = msgspec.json.decode(body, type=dict[str, Any])
    except (msgspec.MsgspecError, UnicodeError, RecursionError):
        return None
    return "sha" in info and not (info.get("private") or info.get("gated") or info.get("disabled"))


@dataclass(frozen=True)
class HubAccess:
    """Sends questions to hubs that an owner has chosen."""

    lister: Lister
    localhost_permits: LocalhostPermits
    forget_public: Callable[[HubFolder], Awaitable[None]]
    """Is called if the hub says that a repository is not public. Each download with a token asks it that."""

    async def is_public(self, repository: HubFolder) -> bool | None:
        """Ask without a token whether anybody may download the repository. Return None if the hub gives no answer."""
        is_public = await self._ask_if_public(repository)
        if is_public is False:
            await self.forget_public(repository)
        return is_public

    async def _ask_if_public(self, repository: HubFolder) -> bool | None:
        try:
            return is_public_description(await self._request(TaskSpec(urls=(description_link(repository),)), "GET"))
        except AriaClusterError as error:
            return False if causes_in(error.message) & _REFUSALS else None

    async def would_send(self, file: TaskSpec) -> bool:
        """Return whether the hub would answer this request with a file."""
        try:
            await self._request(file, "HEAD")
        except AriaClusterError:
            return False
        return True

    async def _request(self, spec: TaskSpec, method: str) -> bytes:
        spec = replace(spec, options=OPTIONS | dict(spec.options))
        return await self.lister.read_page(spec, method, local_servers=await self.localhost_permits.own_servers(spec))
