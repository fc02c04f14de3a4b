"""The full-screen views: their state, and that they fit any window."""

import asyncio
import fcntl
import os
import pty
import signal
import struct
import termios
from typing import Any

import msgspec
import pytest

from ariacluster.cli.status_watch import DashboardState, draw, load_dashboard, tree
from ariacluster.cli.tables_and_bars import sparkline
from ariacluster.cli.views.task_view import SHADES, piece_map
from ariacluster.client.client import NodeClient
from ariacluster.client.events import Disconnected
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.events import Hello, History, Nodes, Summary
from tests.support.cli import ariacluster, launch
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.resources import happened, node, running, task
from tests.support.waiting import guard

pytestmark = pytest.mark.medium

MB = 1_000_000


@pytest.fixture
async def site(site: ServedSite) -> ServedSite:
    for name in ("beta", "gamma", "delta"):
        await site.add(name)
    await site.leader().consensus.remove_voter(site.nodes["delta"].me.id, timeout=1)
    await site.stop("gamma")
    await site.stop("delta")
    site.report_from("delta", problem="The disk is full.")
    one, *_ = await site.put("pending", "pending", "failed")
    await site.download(one, 427 * MB, 787 * MB, speed=12 * MB)
    return site


@pytest.fixture
async def scene(site: ServedSite, api: ServedApi) -> DashboardState:
    async with NodeClient(api.url) as client:
        scene = await load_dashboard(client)
    scene.apply(Summary(status=scene.status, top=site.tasks()[:1]))
    scene.tick()
    return scene


def shown(scene: DashboardState, width: int, height: int) -> list[str]:
    return [line.plain for line in draw(scene, width, height)]


async def test_dashboard_state_applies_events(site: ServedSite, scene: DashboardState) -> None:
    alpha, gamma = site.nodes["alpha"].me.id, site.nodes["gamma"].me.id
    scene.apply(Nodes(nodes=[{"id": alpha, "download_speed": 7}], gone=[gamma]))
    assert scene.nodes[alpha].download_speed == 7 and scene.nodes[alpha].used_slots == 1
    assert gamma not in scene.nodes
    scene.apply(Nodes(nodes=[{"id": "id-unknown", "download_speed": 7}]))
    assert "id-unknown" not in scene.nodes, "it is told whole before it is told in part"
    whole: dict[str, Any] = msgspec.to_builtins(node("new"))
    scene.apply(Nodes(nodes=[whole], whole=True))
    assert list(scene.nodes) == ["id-new"]
    scene.apply(Disconnected("Away."))
    assert scene.problem == "Away."
    scene.apply(Hello(node=NamedId("a", "a"), version="1", seq=1, resumed=True))
    assert scene.problem == ""
    scene.apply(History(entry=happened(99, "Newest.")))
    assert scene.events[-1].text == "Newest."


async def test_dashboard_shows_nodes_tasks_and_events(scene: DashboardState) -> None:
    lines = shown(scene, 100, 26)
    assert len(lines) == 26
    text = "\n".join(lines)
    assert lines[1].startswith("★ alpha (leader)")
    for line in ("★ ● alpha", "├─● beta", "├─● delta", "└─○ gamma"):
        assert any(found.startswith(line) for found in lines), line
    for words in (
        "12.0 MB/s",
        "427/787 MB",
        "3 downloads",
        "! delta takes no downloads: The disk is full.",
        "offline",
    ):
        assert words in text
    assert "alpha started downloading file-1.bin." in text and "learner" not in text
    assert lines[-1] == "connected to alpha   q: quit (downloads continue)"
    scene.apply(Disconnected("The node cannot be reached."))
    assert shown(scene, 100, 26)[-1].startswith("↻ reconnecting")
    scene.apply(Hello(node=NamedId("a", "a"), version="1", seq=1, resumed=True))
    scene.stale = True
    assert "out of contact with the cluster" in shown(scene, 100, 26)[-1]


@pytest.mark.slow
@pytest.mark.parametrize("width", [20, 40, 79, 80, 120, 300])
@pytest.mark.parametrize("height", [3, 8, 24, 60])
async def test_dashboard_fits_any_window(scene: DashboardState, width: int, height: int) -> None:
    for number in range(60):
        scene.apply(Nodes(nodes=[msgspec.to_builtins(node(f"node-{number}" + "x" * 40, problem="t" * 200))]))
        scene.apply(History(entry=happened(100 + number, "\x1b[2J日本" * 60)))
        scene.tick()
    scene.apply(Summary(status=scene.status, top=[task(n, **running(n, 100)) for n in range(1, 30)]))
    lines = draw(scene, width, height)
    assert len(lines) <= height
    assert "\x1b" not in "".join(line.plain for line in lines)
    assert lines[-1].plain.startswith("connected")


def test_tree_without_leader_has_no_branches() -> None:
    assert [branch for branch, _ in tree([node("a"), node("b")])] == ["  ", "  "]
    assert [found.name for _, found in tree([node("b"), node("c", role="learner"), node("a", role="leader")])] == [
        "a", "b", "c",
    ]  # fmt: skip


def test_sparkline_scales_to_the_maximum() -> None:
    assert sparkline([0, 1, 4, 8], 6).plain == "  ▁▂▅█"
    assert sparkline([5] * 9, 3).plain == "███"
    assert sparkline([], 3).plain == "   " and sparkline([1], 0).plain == "" and sparkline([0, 0], 2).plain == "▁▁"


@pytest.mark.parametrize("count", [1, 7, 100, 5000])
@pytest.mark.parametrize("width", [1, 10, 76])
def test_piece_map_fits_the_width(count: int, width: int) -> None:
    digits = -(-count // 8) * 2
    rows = piece_map("f" * digits, count, width)
    assert rows and all(len(row) <= width for row in rows) and len(rows) <= 8
    assert set("".join(rows)) == {SHADES[-1]}
    assert set("".join(piece_map("", count, width))) == {SHADES[0]}


def test_piece_map_takes_no_memory_for_a_false_count() -> None:
    assert len(piece_map("ff", 2**62, 10)) == 8


def test_piece_map_shows_a_single_missing_piece() -> None:
    assert piece_map("ff7f", 16, 4) == ["████", "████", "·███", "████"]
    (row,) = piece_map("f" * 249 + "e", 1000, 125)[:1]
    assert "·" not in row
    assert piece_map("ff00" * 80, 1280, 10)[0][0] not in (SHADES[0], SHADES[-1])


# -- the list


# -- on a terminal


class Window:
    """The program on a terminal, its keys included."""

    def __init__(self, process: asyncio.subprocess.Process, screen: int) -> None:
        self.process, self.screen, self.text = process, screen, ""
        self._read = asyncio.Event()
        asyncio.get_running_loop().add_reader(screen, self._take)

    def _take(self) -> None:
        try:
            self.text += os.read(self.screen, 1 << 16).decode(errors="replace")
        except OSError:
            asyncio.get_running_loop().remove_reader(self.screen)
        self._read.set()

    async def shows(self, words: str) -> None:
        async with asyncio.timeout(guard(20)):
            while words not in self.text:
                self._read.clear()
                await self._read.wait()

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self.screen, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
        self.process.send_signal(signal.SIGWINCH)

    async def ends(self) -> tuple[int, str]:
        _, err = await self.process.communicate()
        self._take()
        asyncio.get_running_loop().remove_reader(self.screen)
        os.close(self.screen)
        return self.process.returncode or 0, err.decode()


async def window(*arguments: str, url: str) -> Window:
    screen, other = pty.openpty()
    fcntl.ioctl(other, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    process = await launch(*arguments, url=url, stdin=other, stdout=other, environ={"TERM": "xterm-256color"})
    os.close(other)
    return Window(process, screen)


@pytest.mark.parametrize("end", ["q", "SIGINT", "SIGTERM"])
async def test_full_screen_view_restores_the_terminal(api: ServedApi, end: str) -> None:
    terminal = await window("status", "--watch", url=api.url)
    await terminal.shows("q: quit")
    assert "\x1b[?1049h" in terminal.text, "the other screen"
    terminal.resize(12, 50)
    if end == "q":
        os.write(terminal.screen, b"q")
    else:
        terminal.process.send_signal(signal.Signals[end])
    code, err = await terminal.ends()
    assert (code, err) == ({"q": 0, "SIGINT": 130, "SIGTERM": 143}[end], "Downloads continue in the background.\n")
    assert terminal.text.rfind("\x1b[?1049l") > terminal.text.rfind("\x1b[?1049h")
    assert terminal.text.rfind("\x1b[?25h") > terminal.text.rfind("\x1b[?25l"), "the cursor is back"


async def test_dashboard_reconnects(site: ServedSite, api: ServedApi) -> None:
    terminal = await window("status", "--watch", url=api.url)
    await terminal.shows("connected to alpha")
    await api.stop()
    await terminal.shows("reconnecting")
    await api.start()
    await site.update("beta", name="renamed")
    await terminal.shows("renamed")
    terminal.process.terminate()
    assert (await terminal.ends())[0] == 143


async def test_status_watch_prints_changes_as_ndjson(site: ServedSite, api: ServedApi) -> None:
    process = await launch("status", "--watch", "-o", "ndjson", url=api.url)
    assert process.stdout is not None
    lines = [await process.stdout.readline()]
    assert msgspec.json.decode(lines[0])["total_tasks"] == 3
    await site.update("alpha", name="aleph")
    while msgspec.json.decode(lines[-1])["nodes"][0]["name"] != "aleph":
        lines.append(await process.stdout.readline())
        assert lines[-1] != lines[-2]
    process.terminate()
    await process.communicate()


async def test_watch_with_a_filter_prints_changes_in_a_pipe(site: ServedSite, api: ServedApi) -> None:
    process = await launch("watch", "--status", "pending,downloading", url=api.url)
    assert process.stdout is not None
    lines = [(await process.stdout.readline()).decode() for _ in range(2)]
    await api.polled()
    await site.download(site.tasks()[1].id, 1, 2)
    lines.append((await process.stdout.readline()).decode())
    assert ["↓ downloading" in line for line in lines] == [True, False, True]
    assert "file-2.bin" in lines[1] and "file-2.bin" in lines[2]
    process.terminate()
    await process.communicate()


async def test_watch_fails_at_once_if_impossible(api: ServedApi) -> None:
    ran = await ariacluster("status", "--watch", "-o", "json", url=api.url)
    assert ran.code == 2 and "ndjson" in ran.err
    assert (await ariacluster("status", "--watch", url="http://127.0.0.1:1")).code == 3
