"""The network interfaces and routes of macOS."""

import re
import subprocess
from functools import lru_cache

from ariacluster.host.adapter import Adapter, Route
from ariacluster.host.clocks import boot_time
from ariacluster.host.posix.networks import plain_adapters

NETSTAT = "/usr/sbin/netstat"
NETSTAT_TIMEOUT_S = 2

MAX_AGE_S = 2
"""Seconds for which the routes are cached, because reading them starts a program. Joining another network takes longer."""

_MAC = re.compile(r"[0-9a-f]{1,2}(:[0-9a-f]{1,2}){5}")
_IPV4 = re.compile(r"\d+(\.\d+){3}")

_HIDDEN_MACS = ("0:0:0:0:0:0", "2:0:0:0:0:0")
"""Apple's systems show these in place of an address that a program may not see. They are the same in every network."""


def adapters() -> list[Adapter]:
    """Return the network interfaces that are up and have an address. macOS names them by their kind."""
    found = []
    for adapter in plain_adapters():
        # These are the links to nearby Apple devices, and to the machine's own chips.
        is_apple_link = adapter.name.startswith(("awdl", "llw", "anpi", "ap", "nan"))
        found.append(
            adapter._replace(
                is_lan=adapter.is_lan and not is_apple_link,
                is_physical=adapter.name.startswith("en"),
                is_bridged=adapter.name.startswith(("bridge", "vmenet", "vmnet", "vnic", "vboxnet")),
                has_neighbors=adapter.has_neighbors and not is_apple_link,
            )
        )
    return found


def routes(current: tuple[Adapter, ...]) -> list[Route]:
    """Return the routes that lead through a router. Raises `OSError`.

    They are read again at once if the `current` adapters have changed, or if the machine has slept.
    """
    return parse_routes(_routing_table(current, int(boot_time() / MAX_AGE_S)))


@lru_cache(maxsize=1)
def _routing_table(_adapters: tuple[Adapter, ...], _period: int) -> str:
    """Return the output of netstat; empty if it fails."""
    command = [NETSTAT, "-rn", "-f", "inet"]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=NETSTAT_TIMEOUT_S, check=True
        )
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.decode(errors="replace")


def parse_routes(table: str) -> list[Route]:
    """Return the routes through a router in the output of `netstat -rn`. Raises `OSError` if that has no table.

    The table has the neighbors, too: as routes to a host whose gateway is its MAC address.
    """
    lines = [line.split() for line in table.splitlines()]
    heading = next(
        (line for line in lines if line[:3] == ["Destination", "Gateway", "Flags"] and "Netif" in line), None
    )
    rows = [] if heading is None else [line for line in lines if line != heading and len(line) > heading.index("Netif")]
    # Even a machine without a network has the routes of its loopback interface.
    if heading is None or not rows:
        raise OSError("netstat shows no routes")
    column = heading.index("Netif")
    macs = {
        (row[column], row[0]): ":".join(byte.zfill(2) for byte in row[1].split(":"))
        for row in rows
        if _MAC.fullmatch(row[1]) and row[1] not in _HIDDEN_MACS
    }
    return [
        Route(_prefix_length(row[0]), row[column], row[1], macs.get((row[column], row[1]), ""))
        for row in rows
        if "G" in row[2] and _IPV4.fullmatch(row[1])
    ]


def _prefix_length(destination: str) -> int:
    """Return the length of a prefix such as `default`, `10.8/14`, or `192.168.1`, which leaves out the host's bytes."""
    address, _, length = destination.partition("/")
    if length.isdecimal():
        return int(length)
    return 0 if address == "default" else 8 * len(address.split("."))
