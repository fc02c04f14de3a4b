"""The life of a cluster at home, with real mDNS. The user follows the README, and then the advice that the program prints."""

import asyncio
import re
import shutil

import pytest

from . import available
from .host import Host
from .terminal import Terminal
from .test_documentation import CONTENT, SINGLE_DOWNLOAD, Home, home, run_example  # noqa: F401

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(600), available.needed]

ALLOW = r"ariacluster allow \w{4}-\w{4}-\w{4}"


async def shell_on(home: Home, host: Host) -> Terminal:  # noqa: F811
    terminal = await home.terminal(host)
    await terminal.run("source .venv/bin/activate")
    return terminal


async def status_shows(terminal: Terminal, pattern: str) -> re.Match[str]:
    """Repeat `ariacluster status` until it matches."""
    output = ""
    for _ in range(30):
        output = " ".join((await terminal.run("ariacluster status")).split())
        if found := re.search(pattern, output):
            return found
        await asyncio.sleep(1)
    raise AssertionError(f"`status` did not show {pattern!r}: {output}")


def printed_command(output: str, start: str) -> str:
    """Return the command with this start that the program has printed, in backticks or on a line of its own."""
    found = re.search(f"ariacluster {start}[^`\r\n]*", output)
    assert found, f"there is no `ariacluster {start}` in: {output}"
    return found[0]


async def test_machines_join_die_and_are_replaced(home: Home) -> None:  # noqa: F811
    nas, laptop, pi = [await shell_on(home, host) for host in (home.nas, home.workstation, home.pi)]

    # Single downloads on two machines in turn give two clusters, which one code unites.
    for terminal in (nas, laptop):
        await terminal.run(SINGLE_DOWNLOAD)
    await home.start_node(home.nas)
    await home.start_node(home.workstation)
    await nas.run((await status_shows(laptop, ALLOW))[0])
    await status_shows(laptop, "2 nodes .* 2 completed")
    await laptop.run("ariacluster settings deliver_to=nas")
    await laptop.run("ariacluster add --watch https://example.org/holiday.mkv")

    # A third one joins the locked cluster while its node runs.
    await run_example(nas, "ariacluster cluster lock")
    pi_node = await home.terminal(home.pi)
    pi_node.enter("scripts/run")
    assert f"pi ({home.pi.address}) is allowed" in await nas.run((await pi_node.shows(ALLOW))[0])
    await pi_node.shows("pi is ready")
    await status_shows(pi, "3 nodes")
    assert pi_node.output.count("Warning") == 1

    # The NAS dies with its disk, and the laptop goes on.
    await home.nas.kill()
    for folder in (".local", "Downloads"):
        await asyncio.to_thread(shutil.rmtree, home.nas.facts.files / folder)
    await laptop.run("ariacluster add https://example.org/waiting.bin")
    await status_shows(laptop, "nas is offline")
    laptop.enter("ariacluster node rm nas")
    choice = await laptop.shows(r"(\d) +Save them on workstation[\s\S]*Your choice")
    assert "holiday.mkv" in laptop.output and "send new downloads to nas" in laptop.output
    laptop.answer(choice[1])
    removal = await laptop.ends(0)
    await status_shows(laptop, "2 downloads need attention")
    await laptop.run(printed_command(removal, "retry"))
    await status_shows(laptop, r"4 downloads . 4 completed")
    for name in ("holiday.mkv", "waiting.bin"):
        assert (home.workstation.facts.files / "Downloads/aria-cluster" / name).read_bytes() == CONTENT

    # A new NAS takes its place. No node runs there yet.
    new_nas = await shell_on(home, home.nas)
    new_nas.enter(printed_command(await laptop.run("ariacluster cluster invite"), "join"))
    await new_nas.shows("nas is ready")
    await laptop.run("ariacluster add --watch --deliver-to nas https://example.org/new.bin")
    assert (home.nas.facts.files / "Downloads/aria-cluster/new.bin").read_bytes() == CONTENT
    status = await status_shows(pi, "3 nodes .* 5 completed")
    assert "!" not in status.string
