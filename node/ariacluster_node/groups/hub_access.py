"""Ask a hub who may have a repository's files, before the node hands out content that it has from elsewhere."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import without_login
from ariacluster.domain.causes import Cause, causes_in, http_status_in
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
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        return None
    return "sha" in info and not (info.get("private") or info.get("gated") or info.get("disabled"))


def is_public_after(error: str) -> bool | None:
    """Return False if this error of a request for `description_link` means "not public"; None if it tells nothing."""
    # Status 403 alone tells nothing, because it may come from a firewall.
    is_hidden = http_status_in(error) in (401, 404) or not _REFUSALS.isdisjoint(causes_in(error))
    return False if is_hidden else None


@dataclass(frozen=True)
class HubAccess:
    """Sends questions to hubs that an owner has chosen."""

    lister: Lister
    localhost_permits: LocalhostPermits
    forget_public: Callable[[HubFolder], Awaitable[None]]
    """Is called if the hub says that a repository is not public. Each download with a token asks it that."""

    async def is_public(self, repository: HubFolder) -> bool | None:
        """Ask without a token whether anybody may download the repository. Return None if the hub gives no answer."""
        spec = TaskSpec(urls=(description_link(repository),))
        try:
            is_public = is_public_description(await self._request(spec, "GET"))
        except AriaClusterError as error:
            is_public = is_public_after(error.message)
        if is_public is False:
            await self.forget_public(repository)
        return is_public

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
