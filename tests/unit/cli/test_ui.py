"""`ariacluster ui`: the address in the link, when it opens a browser, and what it says to others than the owner."""

from collections.abc import Iterator
from os import getpid
from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster.cli.commands.ui import find_opener, reachable_url
from ariacluster.client.local_nodes import RunningNode, registered
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi

LINK = "http://192.168.1.5:8080/owner#code"


@pytest.mark.parametrize(
    ("url", "bind", "ssh_server", "opens_here", "expected"),
    [
        (LINK, "::", "", False, LINK),
        (LINK, "::", "", True, "http://localhost:8080/owner#code"),
        (LINK, "::", "100.64.0.7", False, "http://100.64.0.7:8080/owner#code"),
        (LINK, "::", "fd00::7", False, "http://[fd00::7]:8080/owner#code"),
        (LINK, "0.0.0.0", "fd00::7", False, LINK),
        (LINK, "::", "fe80::7%eth0", False, LINK),
        (LINK, "::", "127.0.0.1", False, LINK),
        (LINK, "192.168.1.5", "100.64.0.7", False, LINK),
        (LINK, "192.168.1.5", "", True, LINK),
        ("https://nas.example:8080/owner#code", "::", "100.64.0.7", False, "https://nas.example:8080/owner#code"),
    ],
)
def test_link_has_an_address_that_the_browser_reaches(
    url: str, bind: str, ssh_server: str, opens_here: bool, expected: str
) -> None:
    environ = {"SSH_CONNECTION": f"10.0.0.1 50000 {ssh_server} 22"} if ssh_server else {}
    assert reachable_url(url, bind, environ, opens_here=opens_here) == expected


@pytest.fixture
def opened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Pretend to be on a desktop. The file gets the link that is opened."""
    (tmp_path / "xdg-open").write_text(f'#!/bin/sh\necho "$1" > {tmp_path}/opened\n')
    (tmp_path / "xdg-open").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.setattr("ariacluster.host.posix.terminal.OPENER_TIMEOUT_S", 30)
    for name in ("SSH_CONNECTION", "SSH_TTY", "SUDO_USER"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path / "opened"


@pytest.mark.usefixtures("opened")
def test_browser_opens_only_on_the_own_desktop() -> None:
    assert find_opener({"WAYLAND_DISPLAY": "wayland-0"})
    assert not find_opener({"BROWSER": "lynx", "TERM": "xterm"})
    assert not find_opener({"DISPLAY": "localhost:10", "SSH_CONNECTION": "10.0.0.1 50000 10.0.0.2 22"})
    assert not find_opener({"DISPLAY": ":0", "SUDO_USER": "ann"})


@pytest.fixture
def own_node(api: ServedApi) -> Iterator[None]:
    local_node = api.node.local_node
    local_node.member = replace(local_node.member, address="127.0.0.1", ui_port=8080)
    with registered(RunningNode(pid=getpid(), name="alpha", url=api.url), api.node.services.owner_token):
        yield


@pytest.mark.usefixtures("own_node")
async def test_local_users_browser_gets_no_secret_on_its_command_line(run: Run, api: ServedApi, opened: Path) -> None:
    ran = await run("ui")
    assert (ran.code, opened.read_text()) == (0, "http://127.0.0.1:8080/\n")
    api.node.services.authenticator.use_link(ran.out.strip().partition("#")[2])


@pytest.mark.usefixtures("own_node")
async def test_owner_gets_a_link_that_is_printed_and_opened(run: Run, api: ServedApi, opened: Path) -> None:
    (password := opened.with_name("password")).write_text("correct horse battery")
    assert (await run("cluster", "lock", "--yes", f"--password-file={password}")).code == 0
    ran = await run("ui")
    assert (ran.code, opened.read_text()) == (0, ran.out)
    api.node.services.authenticator.use_link(ran.out.strip().partition("#")[2])


@pytest.mark.usefixtures("own_node")
async def test_node_on_loopback_needs_a_tunnel_over_ssh(
    run: Run, opened: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSH_CONNECTION", "10.0.0.1 50000 10.0.0.2 22")
    assert "ssh -L 8080:127.0.0.1:8080 " in (await run("ui")).err
    assert not opened.exists()


@pytest.mark.usefixtures("own_node")
async def test_link_of_a_node_elsewhere_is_never_opened(
    run: Run, api: ServedApi, opened: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ariacluster.client.local_nodes._running", dict)
    monkeypatch.setenv("ARIACLUSTER_TOKEN", api.node.services.owner_token)
    assert ((await run("ui")).code, opened.exists()) == (0, False)


async def test_token_for_downloads_gets_no_link(run: Run, opened: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ARIACLUSTER_TOKEN", (await run("token", "create", "sonarr")).out.strip())
    ran = await run("ui")
    assert (ran.code, ran.out, opened.exists()) == (1, "", False)
    assert "--admin" in ran.err
