"""Load, disk space, name, address and kind of this machine."""

import asyncio
import ipaddress
import re
import socket
import threading
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Protocol

import msgspec
import psutil

from ariacluster.domain.member import MachineKind, is_name
from ariacluster.host import clocks
from ariacluster.host.networks import adapters, scope_of
from ariacluster_node.system.disk_space import disk_id, disk_space


class SystemStats(msgspec.Struct, frozen=True, kw_only=True):
    """The current load of this machine, and the space on the disk of its download folder."""

    disk_free: int
    disk_total: int
    """The size of the disk in bytes. If it is 0, the disk doesn't report its space, and `disk_free` is a placeholder."""
    cpu: float
    """The use of all CPUs, in percent."""
    memory: float
    """The use of the memory, in percent."""
    disk_id: str = ""


class Machine(Protocol):
    """The machine that this node runs on."""

    async def stats(self) -> SystemStats:
        """Return the current load, with the disk of the download folder."""


# Any remote address works (these are from RFC 5737 and RFC 3849): connecting a UDP socket only looks up the route.
_REMOTE_IPV4 = ("203.0.113.1", 9)
_REMOTE_IPV6 = ("2001:db8::1", 9)

MIN_SLEEP_S = 2
"""A machine counts as one that sleeps once it has been suspended for this many seconds since it was booted.

A shorter gap may come from the migration of a virtual machine.
"""


class LocalMachine:
    """Reads the load of the real machine. If the download `folder` is missing, the disk of its nearest parent is reported."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder.absolute()
        # The total and the idle CPU seconds at the last call. `psutil.cpu_percent` can't be used: it remembers them per
        # thread, and these calls come from a pool of threads.
        self._cpu_before: tuple[float, float] | None = None
        self._lock = threading.Lock()
        # Looking up the id may wake the disk, so that is repeated only when the size shows that another one is mounted.
        self._disk_id = lru_cache(maxsize=1)(lambda _size: disk_id(self._folder))

    async def stats(self) -> SystemStats:
        """Return the current values. `cpu` is the mean since the last call, and 0 at first."""
        return await asyncio.to_thread(self._stats)

    def _stats(self) -> SystemStats:
        free, total = disk_space(self._folder)
        with self._lock:
            cpu = self._cpu()
        memory = psutil.virtual_memory().percent
        return SystemStats(disk_free=free, disk_total=total, cpu=cpu, memory=memory, disk_id=self._disk_id(total))

    def _cpu(self) -> float:
        times = psutil.cpu_times()
        # A guest's time is counted in user and nice already (proc(5), "/proc/stat").
        total = sum(times) - getattr(times, "guest", 0.0) - getattr(times, "guest_nice", 0.0)
        idle = times.idle + getattr(times, "iowait", 0.0)
        before, self._cpu_before = self._cpu_before, (total, idle)
        if before is None or total <= before[0]:
            return 0.0
        share = 1 - (idle - before[1]) / (total - before[0])
        return round(100 * min(1.0, max(0.0, share)), 1)


def local_address(bind: str = "0.0.0.0") -> str:
    """Return this machine's address on the LAN, without sending anything.

    Uses the source address of the default route, else that of an interface (network cards first), else 127.0.0.1. IPv6
    is considered if `bind` is `::`. Link-local addresses (`fe80::1%eth0`) come last, because their scope is only valid
    here.
    """
    families = [socket.AF_INET, socket.AF_INET6] if bind == "::" else [socket.AF_INET]
    for family in families:
        if (routed := _default_route_address(family)) is not None:
            return routed
    *_, address = min(_interface_addresses(families), default=(0, 0, "", "127.0.0.1"))
    return address


def _default_route_address(family: int) -> str | None:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.setblocking(False)
            probe.connect(_REMOTE_IPV4 if family == socket.AF_INET else _REMOTE_IPV6)
            address = str(probe.getsockname()[0])
    except OSError:  # no default route, or no IPv6
        return None
    # Other machines can't use a link-local address without its scope.
    return None if ipaddress.ip_address(address.partition("%")[0]).is_link_local else address


def _interface_addresses(families: Sequence[int]) -> Iterator[tuple[int, int, str, str]]:
    """Yield `(rank, is_virtual, interface name, address)` for each address of an active interface. The smallest is best."""
    for adapter in adapters():
        for address in adapter.addresses:
            ip, text = address.ip, str(address.ip)
            if ip.is_loopback or (socket.AF_INET6 if ip.version == 6 else socket.AF_INET) not in families:
                continue
            rank = 1 if ip.version == 6 else 0  # IPv4 comes before IPv6, and link-local addresses come last.
            if ip.is_link_local:
                rank += 2
            if ip.is_link_local and ip.version == 6:
                text += f"%{scope_of(adapter.name, adapter.number)}"
            yield rank, not adapter.is_physical, adapter.name, text


def host_name() -> str:
    """The machine's name without its domain; the default name of its node."""
    name = "-".join(re.findall(r"[\w-]+", socket.gethostname().split(".")[0]))
    return name if is_name(name) else "node"


def detect_kind(*, has_battery: bool) -> MachineKind:
    """Return `laptop` if the machine has a battery, `desktop` if it has slept since it was booted, and else `server`."""
    if has_battery:
        return "laptop"
    return "desktop" if clocks.time_asleep() >= MIN_SLEEP_S else "server"


def booted_at() -> int:
    """Return when the machine was booted, in ms since the epoch. All nodes on one machine get the same time. This blocks."""
    return round(psutil.boot_time()) * 1000
