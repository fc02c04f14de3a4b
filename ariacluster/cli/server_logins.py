"""The steps of `login`: find the server and the downloads that the user means, and change their logins or keys."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Collection, Sequence

import typer
from rich.text import Text

from ariacluster.cli.code_login import require_access
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import ask_secret, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_selection import Selection, select
from ariacluster.cli.views.task_view import list_names
from ariacluster.client.client import NodeClient
from ariacluster.domain.causes import Cause, cause_of, causes_in
from ariacluster.domain.errors import AriaClusterError, Conflict, Forbidden, InvalidInput
from ariacluster.domain.task import TaskState
from ariacluster.domain.url_parser import server_of, split
from ariacluster.host.terminal import is_terminal, quote
from ariacluster.messages import message, to_text
from ariacluster.protocol.requests import ServerLogin, SettingsPatch, TaskFilter, TrustRequest
from ariacluster.protocol.task_resources import TaskResource

VERDICT_TIMEOUT_S = 10.0
"""Seconds that `login` waits for the server's first answer. After a refusal, a download pauses for some seconds."""

POLL_INTERVAL_S = 0.2

MAX_WATCHED = 100
"""The most downloads that are watched for that answer, so that each look takes one request."""


def named_server(names: Sequence[str]) -> str:
    """Return the server if the user has given an address instead of the names of downloads; else an empty string."""
    if not any("://" in name for name in names):
        return ""
    if len(names) > 1:
        raise typer.BadParameter("Give either the address of one server or the names of downloads.", param_hint="NAME")
    if not (server := server_of(names[0])):
        raise InvalidInput("login.bad_server")
    return server


def ask_login(user: str, headers: list[str]) -> ServerLogin:
    """Return the login that the options describe. With a user name, ask for the password or read it from stdin."""
    password = ask_secret(f"Password of {user}: ") if user else ""
    if user and not password and not is_terminal(sys.stdin):
        raise InvalidInput(
            "There is no password on stdin. Run the command in a terminal, or add `< FILE` with the password in that file."
        )
    return ServerLogin(user=user, password=password, headers=headers)


def check_one_server(servers: Collection[str], advice: str) -> None:
    """Raise `Conflict` if there are several servers, which would all get the password."""
    if len(servers) > 1:
        listed = ", ".join(sorted(servers))
        raise Conflict(f"These downloads are on several servers, and each would get the login: {listed}. {advice}")


def common_server(tasks: Collection[TaskResource]) -> str:
    """Return the server for which the login of these downloads is remembered. Raises `Conflict` unless there is just one."""
    servers = {server for task in tasks for server in task.login_servers}
    advice = "Give the server's address instead, such as https://example.org."
    check_one_server(servers, advice)
    if not servers:
        raise Conflict(f"These downloads have no server of their own. {advice}")
    return servers.pop()


async def select_for_login(output: Output, client: NodeClient, selection: Selection, yes: bool) -> dict[str, str]:
    """Return the downloads that get a login, in the form of `select`."""
    if server := named_server(selection.names):
        return await _select_at_server(output, client, server, yes)
    question = "Give the login to {}?"
    targets = await select(output, client, selection, applies=lambda task: task.lacks_login, question=question, yes=yes)
    if not selection.names:  # Another user or program can add a download from its own server that the filter matches.
        tasks = (await client.tasks_by_id(targets)).values()
        check_one_server({server for task in tasks for server in task.servers}, "Name the downloads instead.")
    return targets


async def _select_at_server(output: Output, client: NodeClient, server: str, yes: bool) -> dict[str, str]:
    """Return the names of the server's downloads that need a login, by id, once the user has confirmed them.

    Downloads with mirrors elsewhere are left out, because those would get the login, too.
    """
    tasks = [task async for task in _lacking_login(client, server) if task.servers == {server}]
    if not tasks:
        raise Conflict(
            f"No download from {server} needs a login now. To keep one for later downloads, add `--remember`."
        )
    # Another user or program may have added one of them, and would get its file.
    confirm_or_exit(output, [], f"Give the login to {list_names(tasks)}?", yes)
    return {task.id: task.name for task in tasks}


async def give_login(client: NodeClient, request: TrustRequest, task_id: str, *, is_remembered: bool) -> TaskResource:
    """Give a download the login as its own, unless it gets the remembered one anyway. Return the download."""
    # A download that has a wrong login of its own doesn't get the remembered one.
    # Such a single download has failed. A folder may be complete, and need the login for its next sync.
    task = await client.task(task_id)
    if is_remembered and task.status != TaskState.FAILED and task.group is None:
        return task
    return await client.trust(task_id, request)


async def check_may_remember(client: NodeClient) -> None:
    """Raise the error with which the node would refuse to remember a login, so that nobody types a password in vain."""
    if (await require_access(client)).scope != "admin":
        raise Forbidden("auth.admin_needed")


async def change_login(output: Output, client: NodeClient, server: str, login: ServerLogin | None) -> None:
    """Remember a login for the server, and say so. None forgets its login, and an empty one retries it.

    Raises `Conflict` if the server refuses the login for a download that has waited for it.
    """
    waiting = await save_login(output, client, server, login)
    if login is None:
        done = to_text(message("login.forgotten", server=server))
    else:
        done = await await_verdict(output, client, server, waiting, is_retry=login == ServerLogin())
    if output.for_people:
        output.sentence(Text(plain(done)))
    else:
        output.document({"logins": (await client.settings()).logins})


async def save_login(output: Output, client: NodeClient, server: str, login: ServerLogin | None) -> list[TaskResource]:
    """Change the server's login like `change_login`, silently. Return the downloads that lacked it, as they were before."""
    output.arguments |= {"user": "--user", "headers": "--header"}
    waiting = [task async for task in _lacking_login(client, server) if server in task.login_servers]
    await client.update_settings(SettingsPatch(logins={server: login}))
    return waiting


async def await_verdict(
    output: Output, client: NodeClient, server: str, waiting: Sequence[TaskResource], *, is_retry: bool = False
) -> str:
    """Wait until one of the downloads from `save_login` has tried the login, and return the sentences that confirm it.

    Raises `Conflict` if the server refuses it.
    """
    done = to_text(message("login.retried" if is_retry else "login.saved", server=server))
    before = {task.id: task for task in waiting[:MAX_WATCHED]}
    deadline = time.monotonic() + VERDICT_TIMEOUT_S
    with output.spinner("Trying the login …"):
        while True:
            tasks = (await client.tasks_by_id(before)).values()
            if refused := await refusals(client, server):
                raise Conflict(refused[0])
            if any(
                task.status == "completed" or task.completed_bytes > before[task.id].completed_bytes for task in tasks
            ):
                return done
            if all(task.status in ("failed", "paused", "canceled") for task in tasks):
                break
            if time.monotonic() >= deadline:
                return f"{done} {to_text('login.undecided')}"
            await asyncio.sleep(POLL_INTERVAL_S)
    tried = [task for task in tasks if task.updated_at != before[task.id].updated_at]
    # A download that has got the login as its own fails with it, without a refusal of the remembered one.
    for task in tried:
        if task.needs_login:
            raise Conflict(f"The login is remembered, but {task.name} has failed with it. {task.error_message}")
    return done if tried else f"{done} {to_text('login.untried')}"


async def refusals(client: NodeClient, server: str = "") -> list[str]:
    """Return the messages that servers have refused their remembered logins. `server` limits them to one."""
    status = await client.status()
    return [
        message(code, **values)
        for code, values in zip(status.problem_codes, status.problem_values, strict=True)
        if cause_of(code) is Cause.LOGIN_WITHHELD and server in ("", values.get("server"))
    ]


async def _lacking_login(client: NodeClient, server: str) -> AsyncIterator[TaskResource]:
    """Yield the downloads that need a login, and whose name or links contain the server's host."""
    async for task in client.each_matching(TaskFilter(status=["failed", "pending"], q=split(server).host)):
        if task.lacks_login:
            yield task


async def accept_keys(output: Output, client: NodeClient, server: str, fingerprints: list[str]) -> None:
    """Accept these keys of an SFTP server instead of the known ones, and say so."""
    output.arguments |= {"server": "NAME", "fingerprints": "--accept-key"}
    result = await client.accept_server_keys(server, fingerprints)
    if output.for_people:
        output.sentence(Text(plain(to_text(result.confirmation))))
    else:
        output.document(result)


def folder_advice(link: str, error: AriaClusterError) -> str:
    """Return how to log in to the server of a folder, if its listing has failed for lack of a login; else an empty string."""
    causes, server = causes_in(error.message), server_of(link)
    if not server or Cause.LOGIN_NEEDED not in causes or Cause.REDIRECT_FAILED in causes:
        return ""
    or_header = ", or with `--header`" if server.startswith("http") else ""
    return (
        f"Add the link again as {server.replace('://', '://USER:PASSWORD@')}/…{or_header}. "
        f"The cluster can remember the login instead: `ariacluster login {quote(server)} --user NAME --remember`."
    )
