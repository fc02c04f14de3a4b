"""The installed program: exit codes, pipes, signals and terminals."""

import asyncio
import fcntl
import json
import os
import pty
import signal
import struct
import sys
import termios
from urllib.parse import quote

import msgspec
import pytest

from ariacluster.protocol.cluster_resources import StatusResource
from ariacluster.protocol.task_resources import TaskResource
from tests.support.cli import Ran, ariacluster, launch
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.waiting import guard, until

pytestmark = pytest.mark.medium

MB = 1_000_000


class Terminal:
    """The program on a terminal of 80 columns, and what it wrote there."""

    def __init__(self, process: asyncio.subprocess.Process, screen: int) -> None:
        self.process = process
        self.text = ""
        self._screen = screen
        self._read = asyncio.Event()
        os.set_blocking(screen, False)
        asyncio.get_running_loop().add_reader(screen, self._take)

    async def shows(self, words: str) -> None:
        """Wait until it has written them."""
        async with asyncio.timeout(guard(20)):
            while words not in self.text:
                self._read.clear()
                await self._read.wait()

    async def ends(self) -> int:
        async with asyncio.timeout(guard(20)):
            _, self.err = await self.process.communicate()
        self._take()
        self.close()
        return self.process.returncode or 0

    def close(self) -> None:
        if self._screen >= 0:
            asyncio.get_running_loop().remove_reader(self._screen)
            os.close(self._screen)
            self._screen = -1

    def _take(self) -> None:
        try:
            data = os.read(self._screen, 1 << 16)
        except OSError:
            # Linux returns EIO once the other end is closed.
            asyncio.get_running_loop().remove_reader(self._screen)
            return
        self.text += data.decode(errors="replace")
        self._read.set()


async def on_terminal(*arguments: str, url: str, environ: dict[str, str] | None = None) -> Terminal:
    screen, other = pty.openpty()
    fcntl.ioctl(other, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    environ = {"TERM": "xterm-256color", **(environ or {})}
    process = await launch(*arguments, url=url, stdout=other, environ=environ)
    os.close(other)
    return Terminal(process, screen)


async def watch_added(site: ServedSite, *arguments: str, error: str = "") -> Ran:
    """Run `add --watch`, and let it see each new task wait, make progress twice, and complete or fail with `error`."""
    api, known = site.apis["alpha"], len(site.tasks())
    running = asyncio.create_task(ariacluster("add", "--watch", *arguments, url=api.url))
    await until(lambda: len(site.tasks()) > known, timeout=20)
    await api.polled()
    added = [task.id for task in site.tasks()[known:]]
    for done in (MB, 2 * MB):
        for task in added:
            await site.download(task, done, 4 * MB)
        await api.polled()
    for task in added:
        await (site.fail(task, error) if error else site.complete(task, 4 * MB))
    return await running


async def test_output_in_a_pipe_has_no_escape_codes(site: ServedSite, api: ServedApi) -> None:
    _, two = await site.put("downloading", "pending")
    await site.fail(two, "x" * 300)
    for arguments in (["status"], ["ls"], ["node", "status"]):
        ran = await ariacluster(*arguments, url=api.url)
        assert (ran.code, ran.err) == (0, "")
        assert "\x1b" not in ran.out
    assert "x" * 300 in (await ariacluster("ls", url=api.url)).out, "nothing is cut in a pipe"
    ran = await ariacluster("-o", "json", "status", url=api.url)
    assert msgspec.json.decode(ran.out, type=StatusResource).total_tasks == 2


async def test_no_color_turns_colors_off(site: ServedSite, api: ServedApi) -> None:
    await site.put("downloading", urls=("http://o/" + quote("[red]\x1b[2J\u202e"),))
    coloured = await on_terminal("ls", url=api.url)
    assert await coloured.ends() == 0
    assert "\x1b[1;34m↓ downloading" in coloured.text
    assert "\x1b[2J" not in coloured.text and "\\x1b[2J" in coloured.text
    grey = await on_terminal("ls", url=api.url, environ={"NO_COLOR": "1"})
    assert await grey.ends() == 0
    assert "34m" not in grey.text and "downloading" in grey.text


async def test_add_watch_prints_changes_in_a_pipe(site: ServedSite) -> None:
    ran = await watch_added(site, "http://o/a.iso")
    assert (ran.code, ran.err) == (0, "")
    assert "\x1b" not in ran.out
    words = [line.split()[:4] for line in ran.out.splitlines()]
    task_id = site.tasks()[0].id
    assert words == [
        [task_id, "○", "pending", "a.iso"],
        [task_id, "↓", "downloading", "a.iso"],
        [task_id, "✓", "completed", "a.iso"],
    ]


async def test_add_watch_prints_changes_as_json(site: ServedSite) -> None:
    ran = await watch_added(site, "http://o/a.iso", "http://o/b.iso", "-o", "ndjson", error="The server says 404.")
    assert ran.code == 1
    changes = [msgspec.json.decode(line, type=TaskResource) for line in ran.out.splitlines()]
    assert [task.status for task in changes if task.name == "b.iso"] == ["pending", "downloading", "failed"]
    ran = await watch_added(site, "http://o/c.iso", "-o", "json")
    assert (ran.code, ran.err) == (0, "")
    assert [task["status"] for task in json.loads(ran.out)] == ["completed"]


async def test_add_watch_leaves_results_on_the_terminal(site: ServedSite, api: ServedApi) -> None:
    terminal = await on_terminal("add", "-w", "http://o/a.iso", "http://o/b.iso", "gopher://x", url=api.url)
    await until(lambda: len(site.tasks()) == 2, timeout=20)
    await site.download(site.tasks()[0].id, 2 * MB, 4 * MB)
    await terminal.shows("50%")
    for task in site.tasks():
        await site.complete(task.id, 4 * MB)
    await terminal.shows("2 downloads")
    assert await terminal.ends() == 1, "one of them was refused"
    assert "gopher://x" in terminal.err.decode()
    assert "\x1b[?25l" in terminal.text and terminal.text.count("\x1b[?25h") == 1
    assert "━" in terminal.text and "✓" in terminal.text and "2 completed" in terminal.text


@pytest.mark.parametrize(("sent", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
async def test_ending_a_watch_does_not_stop_downloads(
    site: ServedSite, api: ServedApi, sent: signal.Signals, code: int
) -> None:
    [one] = await site.put("downloading")
    terminal = await on_terminal("watch", "00000001", url=api.url)
    await terminal.shows("50%")
    terminal.process.send_signal(sent)
    assert await terminal.ends() == code
    assert f"ariacluster watch {one}" in (terminal.err.decode())
    assert "Traceback" not in terminal.err.decode() + terminal.text
    assert terminal.text.rfind("\x1b[?25h") > terminal.text.rfind("\x1b[?25l"), "the cursor is back"
    assert site.tasks()[0].status == "downloading"


async def test_ctrl_c_during_drain_wait_does_not_stop_draining(site: ServedSite, api: ServedApi) -> None:
    await site.put("downloading")
    process = await launch("node", "drain", "alpha", "--wait", url=api.url)
    await api.polled()
    process.send_signal(signal.SIGINT)
    out, err = await process.communicate()
    assert process.returncode == 130
    assert out.decode().count("1 download left") == 1
    assert err.decode() == "alpha continues to drain. To stop it: ariacluster node drain alpha --undo\n"
    assert api.node.cluster_status.node("alpha").status == "draining"


async def test_ctrl_c_during_a_request_is_silent() -> None:
    wanted, over = asyncio.Event(), asyncio.Event()

    async def hold(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        wanted.set()
        await over.wait()
        writer.close()

    server = await asyncio.start_server(hold, "127.0.0.1", 0)
    async with server:
        process = await launch("status", url=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        await wanted.wait()
        process.send_signal(signal.SIGINT)
        out, err = await process.communicate()
        over.set()
    assert process.returncode == 130
    assert (out, err) == (b"", b"")


async def test_ctrl_c_is_silent_while_the_program_is_loaded() -> None:
    """The first thing that it does, before it imports the rest, is to let the system end it."""
    script = (
        "import signal, sys, types; "
        "sys.modules['ariacluster.cli.main'] = found = types.ModuleType('main'); "
        "found.main = lambda: 7 if signal.getsignal(signal.SIGINT) is signal.SIG_DFL else 1; "
        "from ariacluster.__main__ import main; sys.exit(main())"
    )
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", script)
    assert await process.wait() == 7


async def test_ctrl_c_ends_a_confirmation_silently(site: ServedSite, api: ServedApi) -> None:
    [task] = await site.put("pending")
    screen, other = pty.openpty()
    process = await launch("rm", "--all", url=api.url, stdin=other, stdout=other)
    os.close(other)
    assert process.stderr is not None
    wanted = await process.stderr.readuntil(b"[y/N] ")
    assert wanted.decode() == f"file-1.bin  {task} (pending)\nRemove 1 download? [y/N] "
    process.send_signal(signal.SIGINT)
    _, err = await process.communicate()
    os.close(screen)
    assert (process.returncode, err.strip()) == (130, b"")
    assert len(site.tasks()) == 1


@pytest.mark.parametrize(("text", "left"), [("maybe\ny\n", 0), ("\n", 1), ("no\n", 1), ("\x04", 1)])
async def test_confirmation_accepts_yes_and_no(site: ServedSite, api: ServedApi, text: str, left: int) -> None:
    await site.put("pending")
    screen, other = pty.openpty()
    process = await launch("rm", "--all", url=api.url, stdin=other)
    os.close(other)
    os.write(screen, text.encode())
    out, err = await process.communicate()
    os.close(screen)
    assert len(site.tasks()) == left and process.returncode == (1 if left else 0)
    assert out.decode() == ("" if left else "1 download removed.\n"), "the result alone"
    assert ("Nothing was changed." in err.decode()) is bool(left)


async def test_closed_pipe_is_not_an_error(site: ServedSite, api: ServedApi) -> None:
    await site.put(*["pending"] * 1500)
    reader, writer = os.pipe()
    process = await launch("ls", "--all", "-o", "ndjson", url=api.url, stdout=writer)
    os.close(writer)
    os.close(reader)
    _, err = await process.communicate()
    assert err == b""


async def test_add_reads_links_from_stdin(site: ServedSite, api: ServedApi) -> None:
    ran = await ariacluster("add", "--input-file", "-", url=api.url, stdin="http://o/1\nhttp://o/2\n")
    assert ran.code == 0
    assert [task.name for task in site.tasks()] == ["1", "2"]


async def test_ascii_terminal_gets_fallback_characters(site: ServedSite, api: ServedApi) -> None:
    for name in ("日本", "half"):
        await site.put("pending", out=name)
    ascii_only = {"PYTHONIOENCODING": "ascii"}
    ran = await ariacluster("ls", url=api.url, environ=ascii_only)
    assert ran.code == 0 and "o pending" in ran.out and "????" in ran.out
    assert len({len(line.partition("Waiting")[0]) for line in ran.out.splitlines()[1:]}) == 1, "columns stay columns"
    ran = await ariacluster("ls", "-o", "json", url=api.url, environ=ascii_only)
    assert json.loads(ran.out)[0]["name"] == "日本", "JSON has a way to say it all the same"


@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs lazy imports")
@pytest.mark.parametrize(
    ("arguments", "slow"),
    [
        (["--help"], {"asyncio", "aiohttp", "pydantic", "rich.console", "importlib.metadata"}),
        (["status"], {"aiohttp.web", "pydantic", "importlib.metadata"}),
        (["ls", "--limit", "5", "--status", "failed", "-o", "json"], {"pydantic", "psutil", "tomlkit"}),
    ],
)
async def test_command_does_not_import_slow_modules(api: ServedApi, arguments: list[str], slow: set[str]) -> None:
    process = await launch(*arguments, url=api.url, environ={"PYTHONPROFILEIMPORTTIME": "1"})
    _, err = await process.communicate()
    imported = {line.rpartition("|")[2].strip() for line in err.decode().splitlines()}
    assert (process.returncode, "typer.core" in imported, imported & slow) == (0, True, set())


async def test_exit_codes() -> None:
    assert (await ariacluster("status", url="http://127.0.0.1:1")).code == 3
    assert (await ariacluster("status", "--wrong")).code == 2
    assert (await ariacluster("--version")).code == 0
