"""Messages about members that can't reach each other: which machines, which ports, and the commands that open them."""

from collections.abc import Sequence

from ariacluster.messages import message
from ariacluster_node.peers.network_paths import MissingPath


def describe_missing_path(path: MissingPath) -> str:
    """Return the message that names both ends of a missing path, and says how to connect them."""
    first, second = sorted(path.ends, key=lambda end: (not end.is_private, end.name))
    if first.is_private and not path.is_raft_only:
        # No firewall rule helps a laptop in another house.
        return message("path.away", laptop=first.name, other=second.name)
    return message(
        "path.raft_only" if path.is_raft_only else "path.missing",
        machines=[f"{end.name} ({end.address})" for end in (first, second)],
        advice=advice_for_either_end(path),
    )


def advice_for_either_end(path: MissingPath) -> str:
    """Return the message that says how to open the firewall at one end of a path.

    It offers both ends, because one of them may be behind NAT, where opening a port changes nothing.
    """
    first, second = sorted(path.ends, key=lambda end: end.name)
    first_ports, second_ports = (
        [end.raft_port] if path.is_raft_only else [end.port, end.raft_port] for end in (first, second)
    )
    if first_ports == second_ports:
        return message("path.open_either", first=first.name, second=second.name, how=_open_ports(first_ports))
    return message(
        "path.open_one",
        first=firewall_advice(first.name, first_ports),
        second=firewall_advice(second.name, second_ports),
    )


def firewall_advice(name: str, ports: Sequence[int]) -> str:
    """Return the message with the commands that open these TCP ports on the machine `name`."""
    return message("path.open_on", machine=name, how=_open_ports(ports))


def _open_ports(ports: Sequence[int]) -> str:
    numbers = [str(port) for port in ports]
    add_ports = " ".join(f"--add-port={port}/tcp" for port in numbers)
    return message(
        "path.open_ports",
        n=len(numbers),
        ports=numbers,
        ufw=f"sudo ufw allow {','.join(numbers)}/tcp",
        firewalld=f"sudo firewall-cmd --permanent {add_ports} && sudo firewall-cmd --reload",
    )
