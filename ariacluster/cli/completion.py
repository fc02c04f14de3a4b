"""Shell completion: the `autocompletion` callbacks that ask a node for the names of downloads, nodes, tags and tokens."""

import asyncio
import importlib
import os
import re
import time
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from typing import Any
from urllib.parse import urlencode

import typer

from ariacluster.client import local_nodes, saved_logins
from ariacluster.client.address import LOCAL, configured_token, configured_url, local_url
from ariacluster.client.transport import NotReached, Transport
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.task import TRANSITIONS, UNFINISHED_STATES, TaskState
from ariacluster.protocol import routes
from ariacluster.protocol.lock import AccessResource

TIMEOUT_S = 0.5
"""The time limit of a request in seconds, including DNS. It is short, because completion must feel instant."""


MAX_ITEMS = 200
"""The maximum number of tasks that completion offers. The most recently changed ones are chosen."""

_SAFE_WORD = re.compile(r"[\w.:=/@+,%~-]+")
"""Matches a word that needs no quotes in any shell."""

_UNSAFE_IN_DESCRIPTION = re.compile(r"[^\w .,=/@+%~-]")
"""Matches the characters that are replaced in the description of a completion.

Typer's script for zsh evaluates descriptions and doesn't escape backslashes, so a file name could run a command.
"""

Completions = list[tuple[str, str]]
"""The words to offer, each with its description. Typer keeps those that start with the typed text."""


def complete_tasks(ctx: typer.Context, incomplete: str) -> Completions:
    """Offer the tasks to which the command applies: their ids, and once something is typed, also their names."""
    tasks = CompletionSource(ctx).tasks(_states_for(ctx))
    ids = [(task["id"], f"{task['status']}  {task['name']}") for task in tasks]
    # The download server chooses a task's name, so a name that looks like an option is not offered.
    names = [(task["name"], task["status"]) for task in tasks if incomplete and not task["name"].startswith("-")]
    return _safe([*ids, *names])


def _states_for(ctx: typer.Context) -> list[str]:
    """Return the states of the tasks to which the command being typed applies; empty if it applies to all."""
    command = ctx.command.name
    if ctx.params.get("seeding"):
        return [TaskState.COMPLETED.value]
    if command in TRANSITIONS:
        states = [state.value for state in TaskState if state in TRANSITIONS[command].sources]
        return [*states, TaskState.COMPLETED.value] if command == "move" else states
    if command in ("edit", "watch"):
        return list(UNFINISHED_STATES)
    if command in ("copy", "verify", "share"):
        return [TaskState.COMPLETED.value]
    return []


def complete_nodes(ctx: typer.Context) -> Completions:
    """Offer the names of the nodes, each with its status."""
    return _safe((node["name"], node["status"]) for node in CompletionSource(ctx).nodes())


def complete_tags(ctx: typer.Context) -> Completions:
    """Offer the tags of the nodes as `KEY=VALUE`."""
    nodes = CompletionSource(ctx).nodes()
    return _safe((f"{key}={value}", f"tag of {node['name']}") for node in nodes for key, value in node["tags"].items())


def complete_tokens(ctx: typer.Context) -> Completions:
    """Offer the names of the tokens and logins, each with its scope."""
    return _safe((token["name"], token["scope"]) for token in CompletionSource(ctx).tokens())


def _safe(completions: Iterable[tuple[str, str]]) -> Completions:
    """Return the completions without duplicates, and without anything that a shell would interpret."""
    safe = {word: _UNSAFE_IN_DESCRIPTION.sub("_", text) for word, text in completions if _SAFE_WORD.fullmatch(word)}
    return list(safe.items())


class CompletionSource:
    """Requests names from the node. Unlike `NodeClient`, it never retries, because the user waits at the prompt."""

    def __init__(self, ctx: typer.Context) -> None:
        # `--url` may follow the program, the group or the command. The last one counts.
        self._url: str | None = ctx.params.get("url")
        parent = ctx.parent
        while self._url is None and parent is not None:
            self._url, parent = parent.params.get("url"), parent.parent

    def nodes(self) -> list[dict[str, Any]]:
        """Return the nodes as JSON objects; none if the request fails."""
        return self._list(routes.NODES)

    def tokens(self) -> list[dict[str, Any]]:
        """Return the API tokens as JSON objects; none if the request fails."""
        return self._list(routes.TOKENS)

    def tasks(self, states: Sequence[str]) -> list[dict[str, Any]]:
        """Return the latest tasks in one of these states, or in any state if empty."""
        query = {"limit": str(MAX_ITEMS), "sort": "-updated"} | ({"status": ",".join(states)} if states else {})
        return self._list(f"{routes.TASKS}?{urlencode(query)}")

    def _list(self, path: str) -> list[dict[str, Any]]:
        answer = self._request(path)
        return answer if isinstance(answer, list) else []

    def _request(self, path: str) -> Any:
        """Return the JSON at `path`; None on any error or timeout."""
        # `asyncio.run` would wait at its end for a thread that hangs in a DNS lookup.
        with closing(asyncio.new_event_loop()) as loop, suppress(AriaClusterError, OSError):
            return loop.run_until_complete(_ask(self._url, path))
        return None


async def _ask(url_option: str | None, path: str) -> Any:
    """Return the JSON at `path` of the configured node, else of the one on this machine, else of one with a saved login."""
    named, token = configured_url(url_option, os.environ), configured_token(os.environ)
    url = named or local_url()
    seconds = TIMEOUT_S + _time_for_lazy_imports()
    async with Transport(url, seconds, token=token) as transport, asyncio.timeout(seconds):
        if not token:
            transport.url, owner_token = await asyncio.to_thread(local_nodes.owner_access, url)
            transport.token = owner_token or saved_logins.session_for(url)
        with suppress(NotReached):
            return await transport.read_once(path, object)
        if not (named or token) and url == LOCAL:
            return await _ask_saved_nodes(transport, path)
    return None


def _time_for_lazy_imports() -> float:
    """Import the first part of aiohttp, and return the seconds to allow for the imports that a request will still make.

    These must not use up the time limit on a slow or busy machine, so the allowance follows from how long this part takes.
    """
    began = time.monotonic()
    importlib.import_module("aiohttp.connector")
    return 3 * (time.monotonic() - began)


async def _ask_saved_nodes(transport: Transport, path: str) -> Any:
    """Return the JSON at `path` of the first node that answers and has a saved login. mDNS would take too long."""
    for login in saved_logins.sessions():
        for member in dict.fromkeys([login.url, *login.members]):
            transport.url, transport.token = member, ""
            with suppress(AriaClusterError):
                # On another network, a stranger's node may have the saved address, so the cluster is compared.
                access = await transport.read_once(routes.ACCESS, AccessResource)
                if access.cluster_id == login.cluster_id:
                    transport.token = login.session
                    return await transport.read_once(path, object)
    return None
