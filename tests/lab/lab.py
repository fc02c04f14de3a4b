"""Creates and controls a simulated LAN through its holder process."""

import asyncio
import os
import select
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, Self

import msgspec

from tests.support import processes
from tests.support.waiting import guard, until

from . import control, kernel
from .available import available, path
from .control import LabError
from .host import Facts, Host, LanOrigin
from .machine import NODE_MODULE, ROOT

ORIGIN = "origin"
_HOLDER = "tests.lab.holder"


class Lab:
    """`async with Lab(hosts=5) as lab` creates idle hosts on one LAN. They are removed even if this process is killed.

    All files are in `folder`, by default a temporary one. `ula` adds unique local IPv6 addresses, and `ipv6_only`
    disables IPv4. Hosts always have link-local addresses.
    """

    def __init__(
        self, hosts: int = 3, *, folder: Path | None = None, ipv6_only: bool = False, ula: bool = True
    ) -> None:
        self.hosts: list[Host] = []
        self.folder = folder or Path()
        self._count = hosts
        self._ipv6_only = ipv6_only
        self._ula = ula
        self._temporary = folder is None
        self._holder: processes.Process | None = None
        self._origin: LanOrigin | None = None

    async def __aenter__(self) -> Self:
        if self._temporary:
            self.folder = Path(await asyncio.to_thread(tempfile.mkdtemp, prefix="lab-"))
        try:
            command = holder_command(self.folder, ipv6_only=self._ipv6_only, ula=self._ula)
            self._holder = await processes.start(
                [*command, "--end-with", str(os.getpid())],
                self.folder,
                name="holder",
                env=holder_environment(),
                cwd=ROOT,
                preload=processes.Preload((_HOLDER, NODE_MODULE)),
            )
            await self._holder.wait_until(lambda: holder_in(self.folder), "the lab runs")
            for number in range(1, self._count + 1):
                await self.add(f"host{number}")
        except BaseException:
            await self._end()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            await self.show_logs()
        await self._end()

    async def show_logs(self) -> None:
        """Print the end of each node's log, which pytest shows with a failure."""
        for host in self.hosts:
            sys.stderr.write(await host.log_tail() + "\n")

    @classmethod
    async def attach(cls, folder: Path) -> Self:
        """Return the lab running in the folder. Raise LabError if there is none."""
        lab = cls(folder=folder)
        await lab.look()
        return lab

    async def look(self) -> list[Host]:
        """Refresh the facts of all hosts."""
        known, pids = await asyncio.to_thread(_look, self.folder)
        facts = [Facts(**{**entry, "files": Path(entry["files"])}) for entry in known]
        facts = [
            msgspec.structs.replace(fact, pid=pids.pop(0)) if fact.running else fact  # in the same order
            for fact in facts
        ]
        by_name = {host.name: host for host in self.hosts}
        for fact in facts:
            if fact.name in by_name:
                by_name[fact.name].facts = fact
            elif self._origin is None or fact.name != ORIGIN:  # no node runs there
                self.hosts.append(Host(self, fact))
        return self.hosts

    async def add(self, name: str) -> Host:
        """Add a host to the LAN."""
        await self.call("add", name=name)
        return next(host for host in await self.look() if host.name == name)

    def host(self, name: str) -> Host:
        """Return a host by name or number. Raise LabError if there is none."""
        for host in self.hosts:
            if host.name in (name, f"host{name}"):
                return host
        raise LabError(f"there is no host {name}; there are {', '.join(host.name for host in self.hosts) or 'none'}")

    # -- the network --------------------------------------------------------------------------------------------

    async def cut(self, a: Host, b: Host | None = None, *, one_way: bool = False) -> None:
        """Drop packets from `a` to `b`, and back unless `one_way`. Without `b`, isolate `a`."""
        await self.call("cut", a=a.name, b=b.name if b else None, one_way=one_way)

    async def heal(self, a: Host | None = None, b: Host | None = None) -> None:
        """Undo the cuts between two hosts, all cuts of `a`, or all cuts."""
        await self.call("heal", a=a.name if a else None, b=b.name if b else None)

    async def multicast(self, setting: int | Literal["on", "off"], host: Host | None = None) -> None:
        """Drop this percentage of mDNS packets at random ("off" is 100), for one host or for all current and future hosts."""
        lost = {"on": 0, "off": 100}[setting] if isinstance(setting, str) else setting
        await self.call("multicast", host=host.name if host else None, lost=lost)

    async def split(self, *away: Host) -> None:
        """Move these hosts to a separate, unconnected switch."""
        await self.call("split", hosts=[host.name for host in away])

    async def bridge(self) -> None:
        """Connect the two switches."""
        await self.call("bridge")

    async def clone(self, source: Host, target: Host) -> None:
        """Replace the data folder of `target` with a copy of that of `source`."""
        await self.call("clone", source=source.name, target=target.name)

    async def origin(self, on: Host | None = None) -> LanOrigin:
        """Return the lab's web server, by default on a host of its own. `Host.shape` limits its uplink."""
        if self._origin is None:
            host = on or await self.add(ORIGIN)
            if on is None:
                self.hosts.remove(host)
            self._origin = LanOrigin(host, await host.socket("tcp", ipv6=self._ipv6_only))
            await self._origin.open()
        return self._origin

    # -- node status --------------------------------------------------------------------------------------------

    async def running(self) -> list[Host]:
        """The hosts whose node runs and is not paused."""
        return [host for host in await self.look() if host.facts.running and not host.facts.paused]

    async def alive(self, hosts: Sequence[Host] | None = None, *, timeout: float | None = None) -> None:
        """Wait until the APIs of these hosts (default: all running) respond. Fail at once if a node has exited."""
        waiting = list(hosts if hosts is not None else await self.running())

        async def answer() -> bool:
            for host in await self.look():
                if host in waiting and not host.facts.running:
                    raise AssertionError(f"{host.name} ended with {host.facts.code}\n{await host.log_tail()}")
            answers = await asyncio.gather(*(host.alive() for host in waiting))
            waiting[:] = [host for host, answered in zip(waiting, answers, strict=True) if not answered]
            return not waiting

        try:
            await until(answer, "the APIs respond", timeout=timeout)
        except TimeoutError as error:
            raise AssertionError(f"{error}; still silent: {waiting}") from None

    async def node_statuses(self) -> dict[str, Any]:
        """Return `GET /status` by running host, with None for a node that is unreachable or has no cluster."""
        hosts = await self.running()
        return dict(zip([h.name for h in hosts], await asyncio.gather(*(h.status() for h in hosts)), strict=True))

    async def clusters(self) -> set[str]:
        """The ids of all clusters that running nodes belong to."""
        return {status["cluster"]["id"] for status in (await self.node_statuses()).values() if status}

    async def one_cluster(self, *, timeout: float | None = None, members: int | None = None) -> str:
        """Wait until all running nodes agree on cluster and leader and have a quorum. Return the cluster id.

        `members` defaults to the number of running nodes. The AssertionError shows each node's last status.
        """
        last: dict[str, Any] = {}

        async def united() -> str:
            last.clear()
            last.update(await self.node_statuses())
            known = {_summarize(status) for status in last.values()}
            wanted = len(last) if members is None else members
            if len(known) == 1 and (gist := known.pop()) and gist[1] and gist[2] and gist[3] == wanted:
                return gist[0]
            return ""

        try:
            return await until(united, "there is one cluster", timeout=timeout)
        except TimeoutError as error:
            seen = "\n".join(f"  {name}: {_summarize(status)}" for name, status in last.items())
            raise AssertionError(f"{error}; last status (cluster, leader, has quorum, members):\n{seen}") from None

    async def form_cluster(self, *flags: str) -> str:
        """Start a node on each host, and return the id of their cluster once they agree on it."""
        await asyncio.gather(*(host.start(*flags) for host in self.hosts))
        await self.alive(self.hosts)
        return await self.one_cluster()

    async def all_report(self, condition: Callable[[Any], object], what: str) -> None:
        """Wait until the condition holds for `cluster` in the status of each running node."""

        async def holds() -> bool:
            return all(status and condition(status["cluster"]) for status in (await self.node_statuses()).values())

        await until(holds, what)

    # -- the holder ---------------------------------------------------------------------------------------------

    async def call(
        self, action: str, *, files: Sequence[int] = (), timeout: float | None = None, **words: object
    ) -> Any:
        """Return the holder's reply. Raise LabError if it refuses or has exited."""
        answer, _ = await asyncio.to_thread(control.call, self.folder, action, words, files=files, timeout=timeout)
        return answer

    async def take(self, action: str, **words: object) -> int:
        """Like `call`, but return the reply's file descriptor, which the caller must close."""
        _, [file] = await asyncio.to_thread(control.call, self.folder, action, words)
        return file

    async def holder(self) -> int:
        """The pid of the holder."""
        return await asyncio.to_thread(control.holder_of, self.folder)

    async def down(self) -> None:
        """Stop the lab and all its processes. The folder stays."""
        await asyncio.to_thread(end, self.folder)

    async def _end(self) -> None:
        if self._origin is not None:
            await self._origin.shut()
        if self._holder is not None:
            with suppress(LabError):  # The test may have ended the lab already.
                await self.down()
            self._holder.kill()
            await self._holder.wait()
        if self._temporary:
            await asyncio.to_thread(shutil.rmtree, self.folder, ignore_errors=True)


def holder_command(folder: Path, *, ipv6_only: bool, ula: bool) -> list[str]:
    """Create the folder, and return the command that runs a lab there. Raise LabError if that is not possible."""
    if reason := available():
        raise LabError(reason)
    if pid := holder_in(folder):
        raise LabError(f"a lab runs in {folder} already (pid {pid}): end it first")
    folder.mkdir(parents=True, exist_ok=True)
    return [
        sys.executable,
        "-m",
        _HOLDER,
        f"--folder={folder.resolve()}",
        *["--ipv6-only"] * ipv6_only,
        *["--no-ula"] * (not ula),
    ]


def holder_environment() -> dict[str, str]:
    """Return the variables with which the holder finds its code and the network tools."""
    return {"PATH": path(), "PYTHONPATH": str(ROOT)}


def holder_in(folder: Path) -> int:
    """The pid of the holder of the lab that runs in that folder; 0 if there is none."""
    try:
        return control.holder_of(folder)
    except LabError:
        return 0


def end(folder: Path) -> None:
    """Stop the lab in the folder and wait for its processes. Raise LabError if there is none."""
    holder = kernel.pidfd_open(control.holder_of(folder))
    try:
        control.call(folder, "down")
        select.select([holder], [], [], guard())
    finally:
        os.close(holder)


def _look(folder: Path) -> tuple[list[dict[str, Any]], list[int]]:
    known, files = control.call(folder, "hosts")
    pids = []
    for file in files:
        pids.append(_pid(file))
        os.close(file)
    return known, pids


def _pid(pidfd: int) -> int:
    """Return the pid of a pidfd in our namespace (proc(5), fdinfo), or -1 if the process is gone."""
    known = Path(f"/proc/self/fdinfo/{pidfd}").read_text()
    return int(next(line.split()[1] for line in known.splitlines() if line.startswith("Pid:")))


def _summarize(status: Any) -> tuple[str, str, bool, int] | None:
    if not status:
        return None
    cluster = status["cluster"]
    leader = cluster["leader"]["name"] if cluster["leader"] else ""
    return cluster["id"], leader, cluster["has_quorum"], cluster["members"]
