"""The switches and packet filters between the hosts. Runs in the holder's namespace.

Rules match the sender's MAC address and the receiver's port. So they survive address changes, cover IPv4, IPv6 and ARP,
and work across both switches.
"""

import subprocess
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path

from . import kernel
from .control import LabError

LANS = ("lan1", "lan2")
PORT_OF_HOST = "eth0"
MDNS = 5353
_BURST = "64kb"  # the kernel's largest segment
_GIGABIT_BURST = "128kb"
"""With its headers, the largest segment exceeds `_BURST`, so tc splits it. At 1 Gbit/s, that takes most of a core."""
_QUEUE = "100ms"

_RULES = """table bridge lab
delete table bridge lab
table bridge lab {{
    chain forward {{
        type filter hook forward priority 0; policy accept;
        {rules}
    }}
}}
"""


def run(*command: str, stdin: str = "", pass_fds: Sequence[int] = ()) -> None:
    """Run a network tool. Raise LabError with its error output."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, pass_fds=pass_fds)
    if done.returncode != 0:
        raise LabError(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")


def wire(network: int, interface: str, other_network: int, other_interface: str) -> None:
    """Connect two new interfaces directly. The networks are file descriptors of namespaces."""
    run(
        *f"ip link add {interface} netns /proc/self/fd/{network} type veth".split(),
        *f"peer name {other_interface} netns /proc/self/fd/{other_network}".split(),
        pass_fds=[network, other_network],
    )


class Switch:
    """Two switches. Hosts use the first unless they are split off. Ports are named after their hosts."""

    def __init__(self) -> None:
        self._hardware: dict[str, str] = {}
        self._cuts: set[tuple[str, str]] = set()
        self._isolated: set[str] = set()
        self._filtered: set[str] = set()
        self._lost: dict[str, int] = {}  # multicast loss per host, in percent
        self._lost_by_default = 0
        for setting in Path("/proc/sys/net/bridge").glob("bridge-nf-call-*"):
            setting.write_text("0")  # bypass the machine's firewall
        commands = [f"link add {lan} type bridge mcast_snooping 0 forward_delay 0" for lan in LANS]
        commands += [f"link set {name} up" for name in ("lo", *LANS)]
        run("ip", "-batch", "-", stdin="\n".join(commands))

    def plug_in(self, host: str, hardware: str, network: int, interface: str = PORT_OF_HOST) -> None:
        """Connect the first switch to a new interface in the namespace of the file descriptor `network`."""
        run(
            *f"ip link add {host} type veth peer name {interface}".split(),
            *f"address {hardware} netns /proc/self/fd/{network}".split(),
            pass_fds=[network],
        )
        run(*f"ip link set {host} master {LANS[0]} up".split())
        self._hardware[host] = hardware
        self._lost[host] = self._lost_by_default
        self._apply()

    def cut(self, a: str, b: str | None, *, one_way: bool = False) -> None:
        """Drop packets from `a` to `b`, and back unless `one_way`. Without `b`, isolate `a`."""
        if b is None:
            self._isolated.add(a)
        else:
            self._cuts |= {(a, b)} if one_way else {(a, b), (b, a)}
        self._apply()

    def heal(self, a: str | None, b: str | None) -> None:
        """Undo the cuts between two hosts, all cuts of `a`, or all cuts."""
        if a is None:
            self._cuts.clear()
            self._isolated.clear()
        elif b is None:
            self._cuts = {pair for pair in self._cuts if a not in pair}
            self._isolated.discard(a)
        else:
            self._cuts -= {(a, b), (b, a)}
        self._apply()

    def lose_multicast(self, host: str | None, percent: int) -> None:
        """Set the mDNS loss of a host, or with None of all current and future hosts. Between two hosts, the higher loss
        applies.
        """
        if not 0 <= percent <= 100:
            raise LabError(f"{percent} is not a percentage")
        if host is None:
            self._lost_by_default = percent
        for name in self._lost if host is None else [host]:
            self._lost[name] = percent
        self._apply()

    def split(self, away: Iterable[str]) -> None:
        """Move these hosts to the second switch and the others to the first, and disconnect the switches."""
        away = set(away)
        self._unlink()
        moves = [f"link set {host} master {LANS[host in away]}" for host in self._hardware]
        run("ip", "-batch", "-", stdin="\n".join(moves))

    def bridge(self) -> None:
        """Connect the two switches."""
        self._unlink()
        commands = ["link add wire1 type veth peer name wire2"]
        commands += [f"link set wire{number} master {lan} up" for number, lan in enumerate(LANS, 1)]
        run("ip", "-batch", "-", stdin="\n".join(commands))

    def shape(self, host: str, network: int, rate: str) -> None:
        """Limit each direction to `rate` in tc syntax (`20mbit`). `0` removes the limit."""
        _limit(host, rate)
        with kernel.inside(network, kernel.NEWNET):
            _limit(PORT_OF_HOST, rate)

    def shape_from(self, host: str, source: str, rate: str) -> None:
        """Limit only what the host receives from the IPv4 address `source`. A further call changes the rate."""
        if host not in self._filtered:
            self._filtered.add(host)
            run(*f"tc qdisc replace dev {host} root handle 1: htb".split())
            run(*f"tc class add dev {host} parent 1: classid 1:1 htb rate 10gbit quantum 65536".split())
            run(*f"tc filter add dev {host} parent 1: protocol ip u32 match ip src {source} flowid 1:1".split())
        run(
            *f"tc qdisc replace dev {host} parent 1:1 handle 2: tbf rate {rate} burst {_BURST} latency {_QUEUE}".split()
        )

    def _unlink(self) -> None:
        if Path("/proc/sys/net/ipv4/conf/wire1").exists():
            run("ip", "link", "del", "wire1")

    def _apply(self) -> None:
        run("nft", "-f", "-", stdin=_RULES.format(rules="\n        ".join(self._rules())))

    def _rules(self) -> list[str]:
        pairs = [(a, b) for a in self._hardware for b in self._hardware if a != b]
        dead = [pair for pair in pairs if pair in self._cuts or self._isolated & set(pair)]
        lossy: defaultdict[int, list[tuple[str, str]]] = defaultdict(list)
        for a, b in pairs:
            lossy[max(self._lost[a], self._lost[b])].append((a, b))
        rules = [f"{self._way(dead)} drop"] if dead else []
        for percent, ways in lossy.items():
            if percent:
                jitter = f"numgen random mod 100 < {percent}" if percent < 100 else ""
                rules.append(f"{self._way(ways)} udp dport {MDNS} {jitter} drop")
        return rules

    def _way(self, pairs: list[tuple[str, str]]) -> str:
        # A frame may cross to the other switch first, so filter at the receiver's port.
        return "ether saddr . oifname { " + ", ".join(f'{self._hardware[a]} . "{b}"' for a, b in pairs) + " }"


def _limit(port: str, rate: str) -> None:
    if rate == "0":
        # tc fails if there is nothing to delete.
        run(*f"tc qdisc replace dev {port} root pfifo_fast".split())
        run(*f"tc qdisc del dev {port} root".split())
    else:
        burst = _GIGABIT_BURST if rate.endswith("gbit") else _BURST
        run(*f"tc qdisc replace dev {port} root tbf rate {rate} burst {burst} latency {_QUEUE}".split())
