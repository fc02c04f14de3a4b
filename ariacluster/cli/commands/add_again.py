"""The part of `add` for downloads that the cluster has, but only on a node that is offline."""

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.cli.output import Output
from ariacluster.cli.prompt import can_ask, confirm
from ariacluster.cli.views.task_view import list_names
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Duplicate
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.task_resources import TaskResource


class OutOfReach(NamedTuple):
    """A request for files that a task has already, but that nobody can get now."""

    request: TaskCreate | GroupCreate
    task: TaskResource


async def offer_new_download(output: Output, client: NodeClient, found: Sequence[OutOfReach]) -> str | None:
    """Say why the files are out of reach. Return the name of the node that should get them, if the user wants that."""
    node = await _available_node(client)
    by_reason: dict[str, list[TaskResource]] = {}
    for item in found:
        by_reason.setdefault(item.task.reason, []).append(item.task)
    for reason, tasks in by_reason.items():
        text = f"You have downloaded {list_names(tasks)} already. {reason}"
        if can_ask(output):
            output.say(text, style="yellow")
        else:
            output.problem(Duplicate(text, task=tasks[0].id))
    if node is None:
        return None
    subject = "it" if len(found) == 1 else "them"
    if can_ask(output):
        return node if confirm(f"Download {subject} again, to {node}?") else None
    for advice in _advice(found, node):
        output.note(advice)
    return None


def file_for(node: str, request: TaskCreate) -> TaskCreate:
    """Return the request that downloads a file again, to this node."""
    return replace(request, force=True, deliver_to=node, node=None)


def folder_for(node: str, request: GroupCreate) -> GroupCreate:
    """Return the request that makes this node keep the folder, too."""
    return replace(request, defaults=replace(request.defaults, deliver_to=node, node=None))


async def _available_node(client: NodeClient) -> str | None:
    """Return the name of a node that takes files; if possible, of the one that the user talks to."""
    own_id = (await client.status()).node.id
    available = [node for node in await client.nodes() if node.status in ("online", "busy")]
    return min(available, key=lambda node: node.id != own_id).name if available else None


def _advice(found: Sequence[OutOfReach], node: str) -> list[str]:
    """Return the commands that download the files again. A request with further options gets only the ones to add."""
    target = f"--deliver-to {shlex.quote(node)}"
    links: dict[str, list[str]] = {}
    advice = []
    for request, _ in found:
        is_file = isinstance(request, TaskCreate)
        if link := _plain_link(request):
            links.setdefault("--force" if is_file else "--recursive", []).append(link)
        else:
            options = f"--force {target}" if is_file else target
            advice.append(f"To download it again, add it with the same options and `{options}`.")
    commands = [f"ariacluster add {flag} {target} {shlex.join(urls)}" for flag, urls in links.items()]
    return [*(f"To download again: {command}" for command in commands), *dict.fromkeys(advice)]


def _plain_link(request: TaskCreate | GroupCreate) -> str | None:
    """Return the link of a request that says nothing else, except where it should run and end up."""
    if isinstance(request, GroupCreate):
        selects = request.name or request.include or request.exclude or request.hub
        return None if selects else _plain_link(replace(request.defaults, url=request.url))
    links = request.urls or [request.url or ""]
    has_options = replace(request, url=None, urls=None, deliver_to=None, node=None) != TaskCreate()
    return None if has_options or len(links) > 1 else links[0]
