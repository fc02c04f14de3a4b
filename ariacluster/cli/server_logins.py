"""The part of `login` that is about servers: find the one that the user means, and change its remembered login or keys."""

import sys
from collections.abc import Collection, Sequence

import typer
from rich.text import Text

from ariacluster.cli.output import Output
from ariacluster.cli.prompt import ask_secret, confirm_or_exit
from ariacluster.cli.safe_text import plain
from ariacluster.cli.views.task_view import list_names
from ariacluster.client.client import NodeClient
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import AriaClusterError, Conflict, Forbidden, InvalidInput, Unauthorized
from ariacluster.domain.url_parser import server_of, split
from ariacluster.host.terminal import is_terminal, quote
from ariacluster.messages import message, to_text
from ariacluster.protocol.requests import ServerLogin, SettingsPatch, TaskFilter
from ariacluster.protocol.task_resources import TaskResource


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


async def select_at_server(output: Output, client: NodeClient, server: str, yes: bool) -> dict[str, str]:
    """Return the names of the server's downloads that need a login, by id, once the user has confirmed them.

    Downloads with mirrors elsewhere are left out, because those would get the login, too.
    """
    candidates = client.each_matching(TaskFilter(status=["failed", "pending"], q=split(server).host))
    tasks = [task async for task in candidates if task.lacks_login and task.servers == {server}]
    if not tasks:
        raise Conflict(
            f"No download from {server} needs a login now. To keep one for later downloads, add `--remember`."
        )
    # Anybody may have added one of them, and would get its file.
    confirm_or_exit(output, [], f"Give the login to {list_names(tasks)}?", yes)
    return {task.id: task.name for task in tasks}


async def check_may_remember(client: NodeClient) -> None:
    """Raise the error with which the node would refuse to remember a login, so that nobody types a password in vain."""
    access = await client.access()
    if not access.locked:
        raise InvalidInput("login.needs_lock")
    if access.scope is None:
        raise Unauthorized("auth.token_needed")
    if access.scope != "admin":
        raise Forbidden("auth.admin_needed")


async def change_login(
    output: Output, client: NodeClient, server: str, login: ServerLogin | None, *, prints_json: bool = True
) -> None:
    """Remember a login for the server, and say so. None forgets its login, and an empty one retries it."""
    output.arguments |= {"user": "--user", "headers": "--header"}
    settings = await client.update_settings(SettingsPatch(logins={server: login}))
    if login is None:
        done = message("login.forgotten", server=server)
    elif login == ServerLogin():
        done = message("login.retried", server=server)
    else:
        done = message("login.saved", server=server)
    if output.for_people:
        output.sentence(Text(plain(to_text(done))))
    elif prints_json:
        output.document({"logins": settings.logins})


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
    return (
        f"Add the folder again as {server.replace('://', '://USER:PASSWORD@')}/…, or with `--header`. "
        f"A locked cluster can remember the login instead: `ariacluster login {quote(server)} --user NAME --remember`."
    )
