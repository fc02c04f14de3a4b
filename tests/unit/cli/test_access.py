"""Codes, saved logins, tickets and tokens on the command line, with the real API."""

import asyncio
import io
import json
import re
import sys
from collections.abc import Iterator
from os import getpid
from pathlib import Path

import pytest

from ariacluster.cli import code_login, command_runner, discovery
from ariacluster.cli.discovery import DiscoveredNode
from ariacluster.client import failover, saved_logins
from ariacluster.client.client import NodeClient
from ariacluster.client.failover import Failover
from ariacluster.client.local_nodes import RunningNode, registered
from ariacluster.domain.errors import Unauthorized, UnconfirmedNodes
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.codes import WaitingResource
from tests.support.cli import Ran, Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.locked import PASSWORD
from tests.support.waiting import until

pytestmark = pytest.mark.own_access


@pytest.fixture(autouse=True)
def empty_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(code_login, "POLL_INTERVAL_S", 0.01)


@pytest.fixture
async def owner(client: NodeClient, api: ServedApi, monkeypatch: pytest.MonkeyPatch) -> NodeClient:
    """The owner of a cluster with a password, in which the command line is no local user."""
    monkeypatch.delenv("ARIACLUSTER_TOKEN", raising=False)
    owner = client.with_token(api.node.services.owner_token)
    await owner.lock(PASSWORD, (await owner.lock_plan()).confirm)
    return owner


@pytest.fixture
def own_node(api: ServedApi) -> Iterator[None]:
    with registered(RunningNode(pid=getpid(), name="alpha", url=api.url), api.node.services.owner_token):
        yield


def in_terminal(monkeypatch: pytest.MonkeyPatch, typed: str = "") -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    monkeypatch.setattr("ariacluster.cli.prompt.is_terminal", lambda _: True)


def code_in(ran: Ran) -> str:
    found = re.search(r"ariacluster allow ([0-9A-Z-]{14})", ran.err)
    assert (ran.code, ran.out) == (1, "") and found, ran
    return found[1]


async def log_in(run: Run, owner: NodeClient) -> str:
    code = code_in(await run("ls"))
    await owner.allow(code)
    assert (await run("ls")).code == 0
    return code


def find_by_mdns(monkeypatch: pytest.MonkeyPatch, *nodes: DiscoveredNode) -> None:
    async def listen() -> list[DiscoveredNode]:
        return list(nodes)

    monkeypatch.delenv("ARIACLUSTER_URL", raising=False)
    monkeypatch.setattr(discovery, "listen", listen)
    monkeypatch.setattr(command_runner, "local_url", lambda: "http://127.0.0.1:1")


# -- the command line's own code


async def test_script_keeps_its_code_and_redeems_it_later(run: Run, owner: NodeClient) -> None:
    code = code_in(await run("status"))
    refused = await run("ls", "-o", "json")
    assert code_in(refused) == code and json.loads(refused.err)["status"] == 401
    await owner.allow(code)
    assert (await run("status")).code == 0
    assert (await run("settings", "max_attempts=4")).code == 0
    assert [token.kind for token in await owner.tokens()] == ["login"]


async def test_terminal_waits_for_the_code_and_runs_the_command_once(
    site: ServedSite, api: ServedApi, run: Run, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_terminal(monkeypatch)
    adding = asyncio.ensure_future(run("add", "http://origin.example/a.iso"))
    await until(lambda: api.writes.count("POST /login") >= 2)
    await owner.allow(saved_logins.load(api.url).code)
    ran = await adding
    assert (ran.code, ran.err.count("ariacluster allow"), len(site.tasks())) == (0, 1, 1)


@pytest.mark.usefixtures("owner")
async def test_terminal_stops_waiting_in_the_end(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    in_terminal(monkeypatch)
    monkeypatch.setattr(code_login, "MAX_WAIT_S", 0.05)
    code_in(await run("status"))


async def test_revoked_session_leads_to_a_new_code(run: Run, owner: NodeClient) -> None:
    first = await log_in(run, owner)
    [login] = await owner.tokens()
    assert (await run("token", "revoke", login.name)).code == 0
    assert await log_in(run, owner) != first


@pytest.mark.usefixtures("owner")
async def test_wrong_token_gets_no_code(api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ARIACLUSTER_TOKEN", "wrong")
    ran = await run("ls")
    assert ran.code == 1 and "without ARIACLUSTER_TOKEN" in ran.err
    assert "POST /login" not in api.requests


@pytest.mark.usefixtures("owner")
@pytest.mark.parametrize("command", ["ui", "cluster password", "login https://a.example --user ann --remember"])
async def test_commands_that_check_their_rights_show_a_code_too(run: Run, command: str) -> None:
    code_in(await run(*command.split()))


@pytest.mark.usefixtures("owner")
async def test_folder_that_cannot_be_written_is_reported(run: Run) -> None:
    saved_logins.folder().write_text("not a folder")
    assert "Can't save the login" in (await run("ls")).err


@pytest.mark.usefixtures("owner", "own_node")
async def test_own_node_needs_no_further_request(api: ServedApi, run: Run) -> None:
    api.requests.clear()
    assert (await run("status", "-o", "json")).code == 0
    assert sorted(api.requests) == ["GET /nodes", "GET /status"]


@pytest.mark.usefixtures("owner")
async def test_node_from_mdns_sees_no_link_before_it_has_proved_the_code(
    api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    find_by_mdns(monkeypatch, DiscoveredNode("alpha", "default", "c1", api.url))
    api.requests.clear()
    code_in(await run("add", "http://origin.example/a.iso"))
    assert api.requests == ["GET /livez", "GET /status", "POST /login"]


async def test_session_goes_to_no_node_that_mdns_has_merely_found(
    site: ServedSite, api: ServedApi, run: Run, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await log_in(run, owner)
    cluster_id = (await owner.cluster()).id
    other_address = api.url.replace("127.0.0.1", "localhost")
    find_by_mdns(monkeypatch, DiscoveredNode("alpha", "default", cluster_id, other_address))
    code_in(await run("ls"))
    find_by_mdns(monkeypatch, DiscoveredNode("hotel", "default", "other", api.url))
    code_in(await run("ls"))
    flatmate = DiscoveredNode("a", "default", "other", other_address)
    find_by_mdns(monkeypatch, flatmate, DiscoveredNode("alpha", "default", cluster_id, api.url))
    assert (await run("ls")).code == 0


async def test_session_follows_the_list_of_nodes(site: ServedSite, api: ServedApi, run: Run, owner: NodeClient) -> None:
    await log_in(run, owner)
    await site.add("beta")
    await site.update("beta", address="127.0.0.1", port=site.apis["beta"].port)
    assert (await run("ls")).code == 0
    await api.stop()
    assert (await run("ls", "--url", site.apis["beta"].url)).code == 0


async def test_server_that_does_not_know_the_code_is_not_saved(api: ServedApi, run: Run) -> None:
    login = b'{"session": "theirs", "expires_at": "2030-01-01T00:00:00Z", "proof": "guessed"}'
    api.faults += [Unauthorized("auth.token_needed"), login]
    ran = await run("ls")
    assert ran.code == 1 and "doesn't know the code" in ran.err
    assert saved_logins.sessions() == []


# -- tickets


async def test_ticket_is_renewed_and_its_login_ends_with_the_command(
    site: ServedSite, api: ServedApi, owner: NodeClient, own_node: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failover, "TICKET_RENEWAL_S", 0.01)
    await site.add("beta")
    beta = site.apis["beta"].url
    async with NodeClient(api.url, as_owner=True) as client, Failover(client) as credentials:
        await credentials.prepare([api.url, beta])
        await until(lambda: api.writes.count("POST /login/tickets") >= 3)
        assert await credentials.log_in(beta)
        assert not await credentials.log_in(beta), "a login that is refused later has been revoked"
        credentials.switch_to(beta)
        assert len(await client.tokens()) == 1
        credentials.switch_to(api.url)
        assert client.token == ""
    assert await owner.tokens() == []


# -- allow


@pytest.mark.usefixtures("owner", "own_node")
async def test_allow_lists_who_waits_and_takes_a_code_in_pieces(run: Run, client: NodeClient) -> None:
    assert "Nobody" in (await run("allow")).err
    with pytest.raises(Unauthorized):
        await client.login_with_code("7KQ2-M9XD-4HT0", client="firefox")
    assert (await run("allow")).out.split()[3:] == ["firefox", "client", "127.0.0.1"]
    assert "firefox (127.0.0.1)" in (await run("status")).out
    assert await run("allow", "7kq2", "m9xd", "4hto") == (0, "firefox (127.0.0.1) is allowed.\n", "")
    await client.login_with_code("7KQ2-M9XD-4HT0", client="firefox")


async def test_allow_rejects_a_short_code_at_once(api: ServedApi, run: Run) -> None:
    assert (await run("allow", "7KQ2")).code == 2
    assert api.requests == []


# -- tokens


async def test_read_token_shows_the_status_and_changes_nothing(
    api: ServedApi, run: Run, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await log_in(run, owner)
    assert (await run("token", "create", "x", "--read", "--admin")).code == 2
    token = (await run("token", "create", "prometheus", "--read")).out.strip()
    rows = {tuple(line.split()[:3]) for line in (await run("token", "list")).out.splitlines()[1:]}
    assert rows == {("cli@127.0.0.1", "login", "(this"), ("prometheus", "program", "read")}
    monkeypatch.setenv("ARIACLUSTER_TOKEN", token)
    for command in (["status"], ["node", "status"]):
        ran = await run(*command)
        assert (ran.code, ran.err) == (0, "")
    assert (await run("add", "http://origin.example/a.iso")).code == 1


# -- the question about the nodes. The lab has it with nodes that have really paired.


@pytest.fixture
def confirmed(api: ServedApi, own_node: None, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Let the node seem unconfirmed. The list gets the ids that the command line confirms."""
    ids: list[str] = []

    async def waiting(_: NodeClient) -> WaitingResource:
        nodes = [] if ids else [NamedId(id=api.node.me.id, name="alpha")]
        return WaitingResource(newcomers=[], code="", hosts=[], unconfirmed=nodes)

    async def confirm_nodes(_: NodeClient, nodes: list[str]) -> None:
        ids.extend(nodes)

    monkeypatch.setattr(NodeClient, "waiting", waiting)
    monkeypatch.setattr(NodeClient, "confirm_nodes", confirm_nodes)
    return ids


@pytest.mark.parametrize(
    ("typed", "options", "code"), [("y\n", [], 0), ("n\n", [], 1), (None, [], 1), (None, ["--yes"], 0)]
)
async def test_confirm_shows_the_nodes_and_needs_a_yes(
    api: ServedApi,
    run: Run,
    confirmed: list[str],
    monkeypatch: pytest.MonkeyPatch,
    typed: str | None,
    options: list[str],
    code: int,
) -> None:
    if typed:
        in_terminal(monkeypatch, typed)
    ran = await run("cluster", "confirm", *options)
    assert (ran.code, confirmed) == (code, [] if code else [api.node.me.id])
    assert f"alpha  {api.node.me.address}" in ran.err
    assert ("node rm --force" in ran.err) == (typed == "n\n")


async def test_refused_request_is_repeated_after_a_yes(
    site: ServedSite, api: ServedApi, run: Run, confirmed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    in_terminal(monkeypatch, "y\n")
    api.faults, api.faults_in_reads = [UnconfirmedNodes("Confirm them.")], False
    assert (await run("add", "http://origin.example/a.iso")).code == 0
    assert len(confirmed) == len(site.tasks()) == 1


async def test_list_on_stdin_does_not_answer_the_question(
    api: ServedApi, run: Run, confirmed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    in_terminal(monkeypatch)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"http://origin.example/a.iso\n")))
    api.faults, api.faults_in_reads = [UnconfirmedNodes("Confirm them.")], False
    ran = await run("add", "-i", "-")
    assert (ran.code, confirmed) == (1, []) and "Confirm them." in ran.err and "[y/N]" not in ran.err


async def test_yes_of_another_command_does_not_answer_the_question(
    site: ServedSite, api: ServedApi, run: Run, confirmed: list[str]
) -> None:
    [task] = await site.put("pending", urls=("https://a.example/file",))
    await site.fail(task, "failure.login")
    api.faults, api.faults_in_reads = [UnconfirmedNodes("Confirm them.")], False
    ran = await run("login", "https://a.example", "--header", "X-Token: secret", "--yes")
    assert (ran.code, confirmed) == (1, []) and "Confirm them." in ran.err
