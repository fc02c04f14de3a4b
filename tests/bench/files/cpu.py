"""The CPU time of both ends of a copy, against other programs that copy the same file with encryption.

They run at the same time, because the speed of a shared machine changes from one minute to the next. The senders have hashed
the file in advance.
"""

import asyncio
import getpass
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from signal import Signals
from statistics import median

from tests.bench.dispatch.lines import Line
from tests.bench.dispatch.parts import progress
from tests.bench.dispatch.rounds import listed
from tests.bench.downloads.testbed import MEMORY, TIMEOUT_S, cpu_of_command, cpu_of_family, cpu_until_quiet
from tests.support import ports, processes
from tests.support.waiting import until

from .two_nodes import NAME, TwoNodes, two_nodes

Copy = Callable[[], Awaitable[float]]
"""Copies the file once, and returns the CPU seconds of both ends."""

Rival = Callable[[TwoNodes, Path], AbstractAsyncContextManager[Copy]]
"""Prepares a copy into the folder `target` below the given one."""

PACKAGES = {"syncthing": "syncthing", "rsync": "rsync", "ssh": "openssh-client", "sshd": "openssh-server"}
"""Debian's package for each program."""

SYNCTHING_CONFIG = """<configuration version="36">
  <folder id="bench" path="{folder}" fsWatcherEnabled="false"><device id="{own}"/><device id="{other}"/></folder>
  <device id="{other}"><address>{other_address}</address></device>
  <gui enabled="false"/>
  <options>
    <listenAddress>tcp://127.0.0.1:{port}</listenAddress>
    <globalAnnounceEnabled>false</globalAnnounceEnabled>
    <localAnnounceEnabled>false</localAnnounceEnabled>
    <relaysEnabled>false</relaysEnabled>
    <natEnabled>false</natEnabled>
    <stunKeepaliveStartS>0</stunKeepaliveStartS>
    <urAccepted>-1</urAccepted>
    <crashReportingEnabled>false</crashReportingEnabled>
    <autoUpgradeIntervalH>0</autoUpgradeIntervalH>
    <startBrowser>false</startBrowser>
    <setLowPriority>false</setLowPriority>
  </options>
</configuration>
"""


async def measure(program: Path, size: int, rounds: int) -> list[Line]:
    require_rivals()
    async with two_nodes(program, size) as pair:
        return [
            await compare(pair, "nginx and aria2c", nginx_and_aria2c, rounds, "≤ 2.1"),
            await compare(pair, "Syncthing", syncthing, 1, "< 1"),
            await compare(pair, "rsync over ssh", rsync_over_ssh, rounds, "< 1"),
        ]


async def compare(pair: TwoNodes, name: str, rival: Rival, rounds: int, aim: str) -> Line:
    """Return the median CPU seconds per GB of two nodes and of the rival."""
    size, taken = pair.file.stat().st_size, []
    for number in range(rounds):
        task = await pair.download()
        with tempfile.TemporaryDirectory(prefix="bench-", dir=MEMORY) as work:
            async with rival(pair, Path(work)) as copy:
                ours_s, theirs_s = await asyncio.gather(pair.copy(task), copy())
            assert Path(work, "target", NAME).stat().st_size == size
        await pair.delete(task)
        taken.append((ours_s * 1e9 / size, theirs_s * 1e9 / size))
        progress(f"{name}, {number + 1} of {rounds}: {theirs_s:.2f} s, nodes {ours_s:.2f} s")
    ours, theirs = map(median, zip(*taken, strict=True))
    ratio = median(nodes / other for nodes, other in taken)
    part = f"CPU, {size / 1e6:,.0f} MB"
    return Line(part=part, what=f"a copy, against {name}", ours=ours, best=theirs, unit="s/GB", ratio=ratio, aim=aim)


@asynccontextmanager
async def nginx_and_aria2c(pair: TwoNodes, work: Path) -> AsyncIterator[Copy]:
    origin = pair.bed.origin
    command = [*listed(pair.bed.aria2c.path, work / "target", [pair.link]), f"--ca-certificate={origin.certificate}"]
    yield lambda: _with_server(origin.process, *command)


@asynccontextmanager
async def rsync_over_ssh(pair: TwoNodes, work: Path) -> AsyncIterator[Copy]:
    key, port = work / "key", ports.free_port()
    await _output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    if os.geteuid() == 0:
        # sshd needs this folder, which only its service creates.
        await asyncio.to_thread(os.makedirs, "/run/sshd", exist_ok=True)
    options = [f"ListenAddress=127.0.0.1:{port}", f"AuthorizedKeysFile={key}.pub", "StrictModes=no", "PidFile=none"]
    options += ["AuthenticationMethods=publickey"]
    server = [_find("sshd"), "-D", "-e", "-f", os.devnull, "-h", str(key), *(f"-o{option}" for option in options)]
    ssh = f"ssh -q -F none -i {key} -p {port} -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile={work}/hosts"
    async with processes.running(server, work) as sshd:
        await sshd.wait_for_text("listening")
        source = f"{getpass.getuser()}@127.0.0.1:{pair.file}"
        yield lambda: _with_server(sshd, "rsync", "--rsh", ssh, source, f"{work}/target/")


async def _with_server(server: processes.Process, *client: str) -> float:
    before = cpu_of_family(server.pid)
    client_s = await cpu_of_command(*client)
    # A server's child may exit at any moment after its client.
    await asyncio.sleep(1)
    return client_s + cpu_of_family(server.pid) - before


@asynccontextmanager
async def syncthing(pair: TwoNodes, work: Path) -> AsyncIterator[Copy]:
    homes, port = [work / "sender", work / "receiver"], ports.free_ports(2)
    ids = []
    for home in homes:
        await _output("syncthing", "generate", f"--home={home}", "--no-default-folder", "--skip-port-probing")
        ids.append((await _output("syncthing", "serve", f"--home={home}", "--device-id")).strip())
    for own, other, folder in ((0, 1, pair.file.parent), (1, 0, work / "target")):
        (folder / ".stfolder").mkdir(parents=True, exist_ok=True)
        config = SYNCTHING_CONFIG.format(
            folder=folder,
            own=ids[own],
            other=ids[other],
            port=port + own,
            other_address=f"tcp://127.0.0.1:{port + other}",
        )
        (homes[own] / "config.xml").write_text(config)
    serve = ["syncthing", "serve", "--no-browser", "--no-restart", "--no-upgrade"]

    # The receiver starts first and is stopped for a while, so that neither its start nor the sender's scan counts.
    async with processes.running([*serve, f"--home={homes[1]}"], work) as receiver:
        await receiver.wait_for_text("Completed initial scan", timeout=TIMEOUT_S)
        await receiver.signal_family(Signals.SIGSTOP)
        async with processes.running([*serve, f"--home={homes[0]}"], work) as sender:
            await sender.wait_for_text("Completed initial scan", timeout=TIMEOUT_S)

            def used() -> float:
                return cpu_of_family(sender.pid, receiver.pid)

            async def copy() -> float:
                before = used()
                await receiver.signal_family(Signals.SIGCONT)
                await until((work / "target" / NAME).exists, "Syncthing has copied", timeout=TIMEOUT_S)
                return await cpu_until_quiet(used) - before

            yield copy


async def _output(*command: str | Path) -> str:
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=True)
    return done.stdout


def require_rivals() -> None:
    """Raise FileNotFoundError, with the package to install, if one of the other programs is missing."""
    for name in PACKAGES:
        _find(name)


def _find(program: str) -> str:
    if found := shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin"):
        return found
    raise FileNotFoundError(f"{program} is missing: apt-get install {PACKAGES[program]}")
