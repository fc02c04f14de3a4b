"""A private systemd as process 1 of temporary namespaces, on an in-memory overlay of the machine's files."""

import asyncio
import functools
import os
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from signal import SIGKILL

import psutil

from tests.lab.available import namespaces, path
from tests.support import cgroups, processes
from tests.support.commands import ROOT, Failed, output_of
from tests.support.waiting import until

SYSTEMD = Path("/lib/systemd/systemd")
BROUGHT = sorted({str(ROOT), sys.prefix, sys.base_prefix} - {"/usr", "/usr/local"})
"""This checkout, and its Python. The overlay already shows the system's Python, and a bind mount of its prefix would let
a test write to the machine's own `/usr`."""

# $1: an empty folder, $2: systemd, then the folders to make visible. `container` keeps units from changing the host.
_BOOT = """
ip link set lo up
mount --make-rprivate /
mount -t tmpfs tmpfs "$1"
mkdir "$1/upper" "$1/work" "$1/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" "$1/root"
cd "$1/root"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t tmpfs tmpfs sys/fs/cgroup 2>/dev/null || :
mount -t cgroup2 cgroup2 sys/fs/cgroup
for at in run tmp dev; do mount -t tmpfs tmpfs $at; done
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
mkdir dev/shm dev/pts dev/mqueue
mount -t devpts devpts dev/pts
ln -s pts/ptmx dev/ptmx
systemd=$2
shift 2
for folder; do mkdir -p "./$folder"; mount --bind "$folder" "./$folder"; done
printf '[Unit]\nWants=systemd-journald.service\n' > etc/systemd/system/only.target
mkdir -p old
pivot_root . old
cd /
umount -l old
exec env container=test "$systemd" --system --unit=only.target --log-target=journal --show-status=0
"""


@functools.cache
def missing() -> str | None:
    """Return why systemd can't be started, or None."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "a systemd of our own needs root on Linux"
    if not SYSTEMD.exists():
        return "systemd is not installed: apt-get install systemd"
    if lacking := [program for program in ("ip", "unshare", "nsenter") if not shutil.which(program, path=path())]:
        return f"missing programs: {', '.join(lacking)}"
    if cgroups.unified() is None:
        return "cgroup v2 is not mounted"
    return None


class Systemd:
    """A running systemd. It sees the machine's files, but its writes are private."""

    def __init__(self, pid: int) -> None:
        self._pid = pid

    async def run(self, *command: str | Path, given: str = "", online: bool = False) -> str:
        """Run a command inside and return its output, or raise `Failed`. `online`: it can reach the package index."""
        there = ["--mount", "--pid", "--uts", "--ipc", "--cgroup", *([] if online else ["--net"])]
        return await output_of("nsenter", f"--target={self._pid}", *there, *command, given=given)

    async def write(self, file: str, text: str) -> None:
        """Write a file, creating its folder."""
        await self.run("install", "-D", "-m", "644", "/dev/stdin", file, given=text)

    async def show(self, unit: str, *properties: str) -> dict[str, str]:
        """Return the properties of a unit."""
        shown = await self.run("systemctl", "show", f"--property={','.join(properties)}", unit)
        return dict(line.split("=", 1) for line in shown.splitlines())


@asynccontextmanager
async def booted(folder: Path) -> AsyncIterator[Systemd]:
    """Run systemd in the new `folder`. Raise `Failed` with its output if it doesn't start."""
    root = cgroups.unified()
    assert root is not None
    group = root / cgroups.new_name()
    group.mkdir()
    folder.mkdir(parents=True)
    first, *kinds = namespaces()
    enter = 'echo $$ > "$0/cgroup.procs"; exec "$@"'
    inside = [first, "--cgroup", *kinds, "sh", "-ec", _BOOT, "sh", *map(str, (folder, SYSTEMD, *BROUGHT))]
    process = await processes.start(
        ["sh", "-ec", enter, str(group), *inside], folder.parent, name="systemd", env={"PATH": path()}
    )
    try:

        async def answers() -> Systemd | None:
            for child in await asyncio.to_thread(psutil.Process(process.pid).children):
                system = Systemd(child.pid)
                try:
                    await system.run("systemctl", "is-active", "only.target")
                except Failed:
                    continue
                return system
            return None

        try:
            found = await process.wait_until(answers, "systemd has started")
        except AssertionError as error:
            raise Failed(str(error)) from None
        assert found is not None
        yield found
    finally:
        await process.signal_family(SIGKILL)
        await process.stop()
        await until(lambda: cgroups.remove(group.name), "the cgroups are removed")
