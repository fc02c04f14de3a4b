"""The places at which an extra takes part in the work of a node. The core calls these, and imports no extra.

Three more places take a single value: `ContentLookup.outside_files`, `DiskAccount.evict` and the API's `ERROR_FORMS`.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

from ariacluster.domain.hub_links import HubFolder
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.files.groups.group_transfer import BeforeFetch, BeforeReport
from ariacluster_node.sources.interface import Listing

Service = Callable[[], Coroutine[Any, Any, None]]
"""A background service: a function that runs until it is cancelled."""


@dataclass(frozen=True)
class Hooks:
    """The functions that the extras have registered. Each list is called in its order."""

    routes: list[Callable[[web.Application], None]] = field(default_factory=list)
    node_services: list[Service] = field(default_factory=list)
    """The services that run as long as the node does."""
    cluster_services: list[Service] = field(default_factory=list)
    """The services that run while the node is in a cluster."""
    before_fetch: list[BeforeFetch] = field(default_factory=list)
    before_report: list[BeforeReport] = field(default_factory=list)
    not_public: list[Callable[[HubFolder], Awaitable[None]]] = field(default_factory=list)
    """Each is called when a hub says that a repository is not public."""
    stored_listings: list[Callable[[TaskSpec, Task | None], Awaitable[Listing | None]]] = field(default_factory=list)
    """Each may list a model whose hub can't be reached. It gets the model's spec, and its group if that exists."""
    problems: list[Callable[[], str]] = field(default_factory=list)
    """Each returns a message for `StatusReport.cache_problem`, or an empty string."""

    async def first_stored_listing(self, spec: TaskSpec, known: Task | None) -> Listing | None:
        """Return the first result of the `stored_listings`; None if there is none."""
        for hook in self.stored_listings:
            if listing := await hook(spec, known):
                return listing
        return None

    def first_problem(self) -> str:
        """Return the first message of the `problems`; empty if there is none."""
        messages = (hook() for hook in self.problems)
        return next(filter(None, messages), "")


def calling_all[**P](hooks: Iterable[Callable[P, Awaitable[None]]]) -> Callable[P, Awaitable[None]]:
    """Return one function that calls these hooks in turn, including those that are added later."""

    async def call(*args: P.args, **kwargs: P.kwargs) -> None:
        for hook in hooks:
            await hook(*args, **kwargs)

    return call
