"""`login` with a server's address, `--remember`, `--retry` and `--forget`, and the commands that show remembered logins."""

import asyncio
import io
import json
import re
import shlex
import sys

import pytest

from ariacluster.cli import server_logins
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.settings import RememberedLogin
from ariacluster.messages import message
from ariacluster_node.state.commands import RefuseLogin
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.locked import PASSWORD

SERVER = "https://a.example"
TOKEN = ("--header", "X-Token: secret")


@pytest.fixture
async def owner(client: NodeClient, api: ServedApi, monkeypatch: pytest.MonkeyPatch) -> NodeClient:
    """The owner of the cluster, which is locked. The CLI has the same token."""
    owner = client.with_token(api.node.services.owner_token)
    await owner.lock(PASSWORD, (await owner.lock_plan()).confirm)
    monkeypatch.setenv("ARIACLUSTER_TOKEN", owner.token)
    monkeypatch.setattr(server_logins, "VERDICT_TIMEOUT_S", 0)
    return owner


async def without_login(site: ServedSite, *urls: str) -> str:
    [task] = await site.put("pending", urls=urls)
    await site.fail(task, "failure.login")
    return task


def logins(site: ServedSite) -> dict[str, RememberedLogin]:
    return site.leader().replica.state.settings.logins


async def refuse(site: ServedSite) -> None:
    await site.commit(RefuseLogin(SERVER, logins(site)[SERVER].saved_at, f"{SERVER}/file"))


async def test_address_selects_only_downloads_that_are_wholly_on_that_server(site: ServedSite, run: Run) -> None:
    ran = await run("login", SERVER, *TOKEN)
    assert ran.code == 1 and "--remember" in ran.err
    await without_login(site, f"{SERVER}/file")
    await without_login(site, f"{SERVER}:8443/file")
    await without_login(site, f"{SERVER}/mirrored", "https://b.example/mirrored")
    await site.put("failed", urls=(f"{SERVER}/gone",))
    assert "--yes" in (await run("login", SERVER, *TOKEN)).err
    assert (await run("login", f"{SERVER}/any/link", *TOKEN, "--yes")).code == 0
    assert [task.status for task in site.tasks()] == ["pending", "failed", "failed", "failed"]


async def test_token_for_downloads_is_refused_before_the_password_is_read(
    run: Run, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ARIACLUSTER_TOKEN", (await owner.create_token("sonarr")).token)
    monkeypatch.setattr(sys, "stdin", io.StringIO("secret\n"))
    ran = await run("login", SERVER, "--user", "ann", "--remember")
    assert ran.code == 1 and "--admin" in ran.err
    assert sys.stdin.tell() == 0


@pytest.mark.parametrize(
    "words",
    [
        f"{SERVER} --remember",
        f"{SERVER} --user ann --remember --host b.example",
        f"{SERVER} file --user ann",
        f"{SERVER} --user ann --retry",
        f"{SERVER} --retry --forget",
        "file --forget",
    ],
)
async def test_unclear_command_changes_nothing(run: Run, api: ServedApi, words: str) -> None:
    assert (await run("login", *words.split())).code == 2
    assert api.writes == []


async def test_login_is_remembered_listed_and_forgotten(site: ServedSite, run: Run, owner: NodeClient) -> None:
    ran = await run("login", f"{SERVER}:443/folder/file", *TOKEN, "--remember")
    assert ran.code == 0 and "Everybody who may add downloads" in ran.out and "first tried" in ran.out
    assert re.search(f"{SERVER} +header X-Token +in use", (await run("settings")).out)
    await refuse(site)
    assert re.search(f"{SERVER} .*refused", (await run("settings", "logins")).out)
    listed = (await run("ls", "--status", "attention")).err
    assert "has refused" in listed and "No matching" not in listed
    [shown] = json.loads((await run("settings", "-o", "json")).out)["logins"].values()
    assert (shown["secret"], shown["refused_link"]) == ("***", f"{SERVER}/file")
    assert json.loads((await run("login", SERVER, "--forget", "-o", "json")).out) == {"logins": {}}
    assert (await run("login", SERVER, "--forget")).code == 1


@pytest.mark.parametrize("login", [TOKEN, ("--user", "ann")], ids=["header", "password"])
async def test_advice_for_a_refused_login_works_as_printed(
    site: ServedSite, run: Run, owner: NodeClient, monkeypatch: pytest.MonkeyPatch, login: tuple[str, str]
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO("old\nnew\n"))
    await run("login", SERVER, *login, "--remember")
    await refuse(site)
    [problem] = [text for text in (await owner.status()).problems if SERVER in text]
    renew, retry = re.findall("`ariacluster (.*?)`", problem)
    for command in (renew, retry):
        await refuse(site)
        assert (await run(*shlex.split(command))).code == 0
        assert not logins(site)[SERVER].refused_link


async def test_named_download_gets_the_login_even_if_it_had_a_wrong_one(
    site: ServedSite, run: Run, owner: NodeClient
) -> None:
    plain, wrong = [await without_login(site, link) for link in (f"{SERVER}/a", "https://ann:wrong@a.example/b")]
    elsewhere = await without_login(site, "https://b.example/c")
    ran = await run("login", plain, elsewhere, *TOKEN, "--remember")
    assert (ran.code, "several servers" in ran.err, logins(site)) == (1, True, {})
    assert (await run("login", plain, wrong, *TOKEN, "--remember")).code == 0
    assert list(logins(site)) == [SERVER]
    assert [task.status for task in site.tasks()] == ["pending", "pending", "failed"]
    assert [task.secrets for task in site.tasks()[:2]] == [[], []], "both use the remembered login"


@pytest.mark.parametrize("names_download", [False, True])
@pytest.mark.parametrize("is_refused", [False, True])
async def test_remembering_waits_for_the_answer_of_the_server(
    site: ServedSite,
    run: Run,
    owner: NodeClient,
    monkeypatch: pytest.MonkeyPatch,
    names_download: bool,
    is_refused: bool,
) -> None:
    task = await without_login(site, f"{SERVER}/file")
    monkeypatch.setattr(server_logins, "VERDICT_TIMEOUT_S", 30)
    has_looked, look = asyncio.Event(), server_logins.refusals

    async def look_and_tell(client: NodeClient, server: str) -> list[str]:
        found = await look(client, server)
        has_looked.set()
        return found

    monkeypatch.setattr(server_logins, "refusals", look_and_tell)
    command = asyncio.ensure_future(run("login", task if names_download else SERVER, *TOKEN, "--remember"))
    await has_looked.wait()
    await (refuse(site) if is_refused else site.download(task, 1, 2))
    ran = await command
    assert (ran.code, "has refused" in ran.err, "is remembered" in ran.out) == (is_refused, is_refused, not is_refused)
    assert "not answered" not in ran.out and "first tried" not in ran.out


@pytest.mark.parametrize("options", [(), ("--recursive",)])
async def test_folder_that_needs_a_login_names_the_command(run: Run, api: ServedApi, options: tuple[str, ...]) -> None:
    refusal = message("failure.status", host="a.example", status=401, error="failure.login")
    api.faults_in_reads, api.faults = False, [ListingFailed("listing.failed", error=refusal)]
    ran = await run("add", *options, f"{SERVER}/photos/")
    assert ran.code == 1 and f"`ariacluster login {SERVER} --user NAME --remember`" in ran.err


@pytest.mark.usefixtures("owner")
async def test_logins_are_remembered_without_a_password(site: ServedSite, run: Run) -> None:
    await run("login", SERVER, *TOKEN, "--remember")
    assert (await run("cluster", "unlock", "--yes")).code == 0
    assert (await run("login", "https://b.example", *TOKEN, "--remember")).code == 0
    assert sorted(logins(site)) == [SERVER, "https://b.example"]
