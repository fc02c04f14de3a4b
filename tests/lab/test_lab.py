"""The lab itself: network operations, and cleanup after any kind of exit."""

import asyncio
import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

import psutil
import pytest

from tests.lab.switch import LANS
from tests.support.waiting import guard, until

from . import available, control
from .control import LabError
from .host import Host
from .lab import Lab
from .machine import ROOT
from .switch import MDNS

pytestmark = [pytest.mark.integration, available.needed]

GROUP = "224.0.0.251"
LETTERS = 7000
KB = 1000

PARENT = """
import asyncio, sys
from pathlib import Path
from tests.lab.lab import Lab

async def main():
    async with Lab(hosts=2, folder=Path(sys.argv[1])) as lab:
        await asyncio.gather(*(host.exec("sleep", "1000") for host in lab.hosts))

asyncio.run(main())
"""


class Box:
    """A UDP socket on a host."""

    def __init__(self, taken: socket.socket, port: int) -> None:
        self.socket = taken
        self._port = port

    async def send(self, text: str, to: Host | str) -> None:
        where = to if isinstance(to, str) else to.address
        await asyncio.get_running_loop().sock_sendto(self.socket, text.encode(), (where, self._port))

    async def next(self) -> str:
        """Return the next datagram, or raise TimeoutError."""
        async with asyncio.timeout(guard()):
            return (await asyncio.get_running_loop().sock_recv(self.socket, 100)).decode()

    def here(self) -> list[str]:
        """Return all datagrams that have already arrived."""
        found = []
        with contextlib.suppress(BlockingIOError):
            while True:
                found.append(self.socket.recv(100).decode())
        return found


@contextlib.asynccontextmanager
async def box(host: Host, port: int = LETTERS, *, ipv6: bool = False) -> AsyncIterator[Box]:
    taken = await host.socket("udp", ipv6=ipv6)
    with taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taken.bind(("", port))
        if not ipv6:
            interface = socket.inet_aton(host.address)
            taken.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, interface)
            taken.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + interface)
        yield Box(taken, port)


@contextlib.asynccontextmanager
async def boxes(lab: Lab) -> AsyncIterator[list[Box]]:
    """Open a socket on each host, with MAC addresses resolved so that ARP delays nothing."""
    async with contextlib.AsyncExitStack() as stack:
        made = [await stack.enter_async_context(box(host)) for host in lab.hosts]
        for sender in made:
            for host, receiver in zip(lab.hosts, made, strict=True):
                await sender.send("greetings", host)
                assert await receiver.next() == "greetings"
        yield made


async def test_host_has_its_own_name_addresses_and_processes() -> None:
    async with Lab(hosts=2) as lab:
        code, known = await lab.hosts[1].exec("sh", "-c", "hostname; ip -o addr; ls /proc; exit 3")
        assert code == 3
        assert known.startswith("host2\n")
        for address in ("10.77.0.2/24", "fd77:77:77:77::2/64", "fe80::"):
            assert address in known
        assert len(re.findall(r"^\d+$", known, re.MULTILINE)) <= 3, "it sees only its own processes"
        with pytest.raises(LabError, match="there is no host nobody; there are host1, host2"):
            lab.host("nobody")


async def test_multicast_reaches_every_host_unless_disabled() -> None:
    async with (
        Lab(hosts=3) as lab,
        box(lab.hosts[0], MDNS) as sender,
        box(lab.hosts[1], MDNS) as near,
        box(lab.hosts[2], MDNS) as deaf,
    ):
        await sender.send("one", GROUP)
        assert [await near.next(), await deaf.next()] == ["one", "one"]
        await lab.multicast("off", lab.hosts[2])
        await sender.send("two", GROUP)
        await lab.multicast("on")
        await sender.send("three", GROUP)
        assert [await near.next(), await near.next()] == ["two", "three"]
        assert await deaf.next() == "three"


async def test_multicast_loss_follows_the_percentage() -> None:
    """Expect 420 of 600 packets at 30% loss, within six standard deviations (11 each)."""
    async with (
        Lab(hosts=2) as lab,
        boxes(lab) as (here, there),
        box(lab.hosts[0], MDNS) as sender,
        box(lab.hosts[1], MDNS) as receiver,
    ):
        received = {}
        for percent in (0, 30):
            await lab.multicast(percent)
            received[percent] = 0
            for _ in range(12):
                for _ in range(50):  # must fit the socket buffer
                    await sender.send("tick", GROUP)
                await here.send("that was it", lab.hosts[1])
                await there.next()
                received[percent] += len(receiver.here())
        assert received[0] == 600
        assert 420 - 67 <= received[30] <= 420 + 67


async def test_cut_works_both_ways_one_way_and_for_all() -> None:
    async with Lab(hosts=3) as lab, boxes(lab) as (one, two, three):
        a, b, c = lab.hosts

        await lab.cut(a, b)
        await one.send("lost", b)
        await two.send("lost", a)
        await one.send("beside", c)
        assert await three.next() == "beside"
        await lab.heal(a, b)
        await one.send("healed", b)
        await two.send("healed", a)
        assert [await one.next(), await two.next()] == ["healed", "healed"]

        await lab.cut(a, b, one_way=True)
        await one.send("lost", b)
        await two.send("back", a)
        assert await one.next() == "back"
        await lab.cut(c)
        await one.send("lost", c)
        await three.send("lost", a)
        await lab.heal()
        await one.send("healed", b)
        await one.send("healed", c)
        await two.send("healed", a)
        assert [await mail.next() for mail in (one, two, three)] == ["healed"] * 3


async def test_shape_limits_the_speed() -> None:
    """1.5 MB at 1 MB/s with a 64 kB burst takes at least 1.4 s. Without the limit it must be faster."""
    async with Lab(hosts=2) as lab:
        free = await duration(lab, 1500 * KB)
        await lab.hosts[0].shape("8mbit")
        shaped = await duration(lab, 1500 * KB)
        await lab.hosts[0].shape(0)
        freed = await duration(lab, 1500 * KB)
        assert shaped > 1.4
        assert max(free, freed) < shaped


async def duration(lab: Lab, size: int) -> float:
    """Return the seconds needed to send this many bytes from the first host to the second."""
    loop = asyncio.get_running_loop()
    with await lab.hosts[1].socket() as listener, await lab.hosts[0].socket() as sender:
        listener.bind((lab.hosts[1].address, 0))
        listener.listen()
        await loop.sock_connect(sender, listener.getsockname())
        receiver, _ = await loop.sock_accept(listener)
        with receiver:
            begun = time.monotonic()
            sending = asyncio.create_task(loop.sock_sendall(sender, bytes(size)))
            while size:
                size -= len(await loop.sock_recv(receiver, 64 * KB))
            await sending
            return time.monotonic() - begun


async def test_address_change_and_interface_outage() -> None:
    async with Lab(hosts=2) as lab, boxes(lab) as (one, two):
        await lab.hosts[1].readdress("10.77.0.99")
        assert [host.address for host in await lab.look()] == ["10.77.0.1", "10.77.0.99"]
        await one.send("new", lab.hosts[1])
        assert await two.next() == "new"
        assert "10.77.0.2/" not in (await lab.hosts[1].exec("ip", "addr")).output

        await lab.hosts[1].link(False)
        await one.send("lost", lab.hosts[1])
        await lab.hosts[1].link(True)
        arrived: list[str] = []
        await until(lambda: _delivered(one, two, lab.hosts[1], arrived), "it is back")
        assert "lost" not in arrived
        known = (await lab.hosts[1].exec("ip", "addr")).output
        assert "10.77.0.99/24" in known
        assert "fd77:77:77:77::2/64" in known, "with all addresses"


async def _delivered(sender: Box, receiver: Box, to: Host, arrived: list[str]) -> bool:
    """Return whether a datagram gets through. All received ones are added to `arrived`."""
    await sender.send("hello", to)
    await asyncio.sleep(0.05)
    arrived += receiver.here()
    return "hello" in arrived


async def test_split_switches_can_be_bridged() -> None:
    async with Lab(hosts=3) as lab, boxes(lab) as (one, two, three):
        _, b, c = lab.hosts
        await lab.split(c)
        await one.send("lost", c)
        await one.send("same switch", b)
        assert await two.next() == "same switch"

        await lab.bridge()
        arrived: list[str] = []
        await until(lambda: _delivered(one, three, c, arrived), "the other switch is reached")
        assert "lost" not in arrived
        await one.send("to all", GROUP)
        assert [await two.next(), await three.next()] == ["to all", "to all"]

        await lab.cut(b, c)
        await two.send("cut", c)
        await one.send("not cut", c)
        assert await three.next() == "not cut", "cuts hold over the wire too"


async def test_lan_without_ipv4() -> None:
    async with Lab(hosts=2, ipv6_only=True) as lab:
        one, two = lab.hosts
        assert two.address == "fd77:77:77:77::2"
        assert not re.search(r"inet (?!127)", (await two.exec("ip", "addr")).output)
        async with box(one, ipv6=True) as sender, box(two, ipv6=True) as receiver:
            await sender.send("six", two)
            assert await receiver.next() == "six"


async def test_node_is_started_paused_stopped_and_killed_with_all_of_its_processes() -> None:
    async with Lab(hosts=2) as lab:
        host, other = lab.hosts
        await host.start("--no-mdns", "--slots", "2")
        await lab.alive()
        assert (await host.call("GET", "/livez"))[0] == 200
        assert (await other.call("GET", "/livez", of=host))[0] == 200, "over the LAN"
        with pytest.raises(LabError, match="runs already"):
            await host.start()
        with pytest.raises(LabError, match="stop it first"):
            await lab.clone(other, host)

        await lab.look()
        node = psutil.Process(host.facts.pid)
        family = [node, *node.children(recursive=True)]
        assert any("aria2c" in process.name() for process in family)
        await host.pause()
        await until(lambda: {p.status() for p in family} == {psutil.STATUS_STOPPED}, "all are paused")
        assert await lab.running() == []
        await host.resume()
        await until(host.alive, "it continues")

        await host.kill()
        assert not any(process.is_running() for process in family)
        assert (await lab.look())[0].facts.code == -signal.SIGKILL
        await host.start("--no-mdns")
        await lab.alive()
        assert await host.stop() == 0
        assert (await host.log_text()).count("aria2 started") == 2, "one log of both"


@pytest.fixture
def _unforked(monkeypatch: pytest.MonkeyPatch) -> None:
    """`Traces` knows a process by its command line and environment, which `/proc` doesn't show for a fork."""
    monkeypatch.setenv("TEST_FORK", "0")


class Traces:
    """Possible leftovers of a lab on this machine."""

    def __init__(self, folder: Path) -> None:
        self._folder = str(folder)
        self._inside: list[psutil.Process] = []

    def processes(self) -> list[int]:
        found = []
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                answer = [*process.cmdline(), *process.environ().values()]
                if process.pid != os.getpid() and any(self._folder in text for text in answer):
                    found.append(process.pid)
        return found

    def spaces(self) -> set[str]:
        """Return the lab's network namespaces, and remember all processes in them."""
        made = self._spaces_of(self.processes()) - self._spaces_of([os.getpid()])
        self._inside = [process for process in psutil.process_iter() if self._spaces_of([process.pid]) & made]
        return made

    def check_gone(self, made: set[str]) -> None:
        """Look only for what was the lab's: other programs create namespaces, mounts and links at the same time."""
        assert not self.processes()
        assert not self._spaces_of([process.pid for process in self._inside if process.is_running()])
        mounts = Path("/proc/self/mountinfo").read_text()
        assert not [name for name in (self._folder, *made) if name in mounts]
        assert not self._links() & set(LANS)

    def _spaces_of(self, pids: list[int]) -> set[str]:
        found = set()
        for pid in pids:
            with contextlib.suppress(OSError):
                found.add(str(Path(f"/proc/{pid}/ns/net").readlink()))
        return found

    def _links(self) -> set[str]:
        return {path.name for path in Path("/sys/class/net").iterdir()}


@pytest.mark.usefixtures("_unforked")
async def test_nothing_is_left_of_a_lab_that_ended(tmp_path: Path) -> None:
    folder = tmp_path / "lab"
    traces = Traces(folder)
    async with Lab(hosts=2, folder=folder) as lab:
        await lab.hosts[0].exec("sh", "-c", "sleep 1000 &")
        made = traces.spaces()
        assert traces.processes()
        assert len(made) >= 2, "the switch's, the first host's; one without processes is not seen from outside"
    traces.check_gone(made)


@pytest.mark.slow
@pytest.mark.usefixtures("_unforked")
async def test_nothing_is_left_when_the_holder_is_killed(tmp_path: Path) -> None:
    folder = tmp_path / "lab"
    traces = Traces(folder)
    async with Lab(hosts=2, folder=folder) as lab:
        await lab.hosts[0].start("--no-mdns")
        await lab.alive()
        made = traces.spaces()
        os.kill(await lab.holder(), signal.SIGKILL)
        await until(lambda: not traces.processes(), "all its processes are gone")
        traces.check_gone(made)
        with pytest.raises(LabError, match="no lab runs"):
            await lab.hosts[1].start()


@pytest.mark.slow
@pytest.mark.usefixtures("_unforked")
async def test_nothing_is_left_when_the_test_is_killed(tmp_path: Path) -> None:
    folder = tmp_path / "lab"
    traces = Traces(folder)
    parent = await asyncio.to_thread(
        subprocess.Popen,
        [sys.executable, "-c", PARENT, str(folder)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    try:

        def sleeping() -> bool:
            running = [psutil.Process(pid) for pid in traces.processes()]
            return [process.name() for process in running].count("sleep") == 2

        await until(sleeping, "the lab runs")
        made = traces.spaces()
    finally:
        parent.kill()
        parent.wait()
    await until(lambda: not traces.processes(), "all its processes are gone")
    traces.check_gone(made)


@pytest.mark.slow
async def test_cli_lab_runs_until_down(tmp_path: Path) -> None:
    """Each command runs as a separate process."""
    folder = tmp_path / "lab"
    traces = Traces(folder)

    def lab(*words: str, code: int = 0) -> str:
        done = subprocess.run(
            [sys.executable, "-m", "tests.lab", "--folder", str(folder), *words],
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stdout
        return done.stdout

    async def report(*words: str, code: int = 0) -> str:
        return await asyncio.to_thread(lab, *words, code=code)

    assert "no lab runs" in await report("ps", code=1)
    assert "host2  10.77.0.2  fd77:77:77:77::2" in await report("up", "2")
    try:
        made = traces.spaces()
        assert "a lab is already running" in await report("up", code=1)
        await report("start", "1", "--no-mdns", "--slots", "2")
        attached = await Lab.attach(folder)
        await attached.alive()
        assert '"alive"' in await report("api", "1", "GET", "/livez")
        assert "host1\n" in await report("exec", "1", "hostname")
        await report("multicast", "all", "drop", "30")
        await report("cut", "1", "2", "--one-way")
        await report("heal")
        assert "aria2 started" in await report("logs", "1")
        assert "running" in await report("ps")
        await report("stop", "1")
        assert "ended with 0" in await report("ps")
    finally:
        await report("down")
    traces.check_gone(made)


def test_missing_requirement_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(available, "path", lambda: "/nowhere")
    reason = available.available.__wrapped__()
    assert reason == "the lab needs more programs: apt-get install iproute2 nftables util-linux"


def test_control_socket_works_in_a_long_path(tmp_path: Path) -> None:
    """The path of a Unix socket is limited to 107 bytes."""
    deep = tmp_path / ("deep" * 30)
    deep.mkdir()
    with control.listen(deep):
        assert control.holder_of(deep) == os.getpid()
