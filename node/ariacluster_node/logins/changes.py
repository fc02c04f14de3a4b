"""Remember, retry and forget logins, and restart the downloads that have failed for lack of one."""

from collections.abc import Collection, Mapping

import msgspec

from ariacluster.credential_detection import has_own_login
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import MAX_ORIGIN_CHARS, RememberedLogin
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.task_validation import check_link, is_header
from ariacluster.domain.url_parser import server_of, split
from ariacluster.protocol.requests import ServerLogin
from ariacluster_node.state import trust
from ariacluster_node.state.commands import Command, Retry
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import MAX_IN_FLIGHT, Replica
from ariacluster_node.state.retry import needs_login
from ariacluster_node.system.concurrency import in_turns


def patched_logins(
    known: Mapping[str, RememberedLogin],
    patch: Mapping[str, ServerLogin | None],
    credentials: CredentialStore,
    now: int,
) -> dict[str, RememberedLogin]:
    """Return the logins with the changes of `SettingsPatch.logins`. `now` is in ms since the epoch. Raises `InvalidInput`."""
    logins = dict(known)
    for address, entered in patch.items():
        server = _valid_server(address)
        old = logins.pop(server, None)
        # The time tells a login from the one that it replaces, so it must grow even if a clock is behind.
        saved_at = max(now, old.saved_at + 1) if old else now
        if entered is not None and entered != ServerLogin():
            logins[server] = _encrypted(server, entered, credentials, saved_at)
        elif old is None:
            raise InvalidInput("login.unknown", server=server, field="logins")
        elif entered is not None:
            logins[server] = msgspec.structs.replace(old, saved_at=saved_at, refused_link="")
    return dict(sorted(logins.items()))


def _valid_server(address: str) -> str:
    """Return the `server_of` an address, which may be any link to that server."""
    server = server_of(address.strip())
    if not server or len(server) > MAX_ORIGIN_CHARS or split(address).login is not None:
        raise InvalidInput("login.bad_server", field="logins")
    check_link(f"{server}/")
    return server


def _encrypted(server: str, entered: ServerLogin, credentials: CredentialStore, saved_at: int) -> RememberedLogin:
    is_http = split(server).scheme in ("http", "https")
    if not entered.user and (entered.password or not is_http):
        raise InvalidInput("login.no_user", field="user")
    if entered.headers and not is_http:
        raise InvalidInput("login.header_without_http", field="headers")
    # A line break would add a header to an HTTP request, or a command to an FTP session.
    if not (entered.user + entered.password).isprintable():
        raise InvalidInput("login.control_character", field="password")
    if not all(is_header(line) and line.isprintable() for line in entered.headers):
        raise InvalidInput("login.bad_header", field="headers")
    header = "" if entered.user else entered.headers[0].partition(":")[0]
    secret = credentials.encrypt_secret(msgspec.json.encode(entered).decode())
    return RememberedLogin(secret=secret, header=header, saved_at=saved_at)


async def retry_failed(replica: Replica, addresses: Collection[str]) -> None:
    """Retry the downloads that have failed for lack of a login, and would now get that of one of these servers."""
    state, servers = replica.state, {server_of(address.strip()) for address in addresses}
    retries: list[Command] = []
    async for task_id in in_turns(list(state.by_state[TaskState.FAILED].values())):
        task = state.tasks.get(task_id)
        if task and _lacks_login_of(task, servers) and trust.may_use_logins(task, state.members):
            retries.append(Retry(task.id))
    await replica.propose_many(retries, at_once=MAX_IN_FLIGHT)


def _lacks_login_of(task: Task, servers: set[str]) -> bool:
    spec = task.spec
    # A download with a wrong login of its own must not send that again.
    has_password_in_link = any(":" in (split(url).login or "") for url in spec.urls)
    has_listed_secrets = task.listing is not None and task.listing.has_secrets
    if not needs_login(task) or has_own_login(spec.headers, spec.options) or has_password_in_link or has_listed_secrets:
        return False
    # The state doesn't know the servers of a named list, so that is retried for any server.
    own_servers = set(filter(None, map(server_of, spec.urls)))
    return not own_servers or not own_servers.isdisjoint(servers)
