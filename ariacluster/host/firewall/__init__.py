"""Find out whether this machine keeps a node from its network, and what helps.

Entry point: `obstacles`. `windows.py` and `macos.py` read the output of the system's programs, and work on any system.

Invariants:
- Nothing here changes a setting or needs an administrator. The user gets a command that works as it is printed.
"""

import sys

import psutil

from ariacluster.host.firewall import macos, windows
from ariacluster.host.firewall.obstacle import Obstacle

if sys.platform == "win32":
    KIND = "windows"
    """The kind of this machine's firewall; see `Member.firewall`."""
elif sys.platform == "darwin":
    KIND = "macos"
else:
    KIND = "linux"

LOCAL_NETWORK_ADVICE = (
    "macOS reports this if a program lacks the Local Network permission. Turn it on for Python and for your terminal app in "
    "System Settings > Privacy & Security > Local Network. A node from `ariacluster service install` doesn't need it."
)


def explain_no_route() -> str:
    """Return advice for the error "No route to host" if this system also uses it for a missing permission, or else ""."""
    return LOCAL_NETWORK_ADVICE if KIND == "macos" else ""


def obstacles(ports: list[int]) -> list[Obstacle] | None:
    """Return why other machines can't connect to a node with these TCP ports. This blocks for a few seconds.

    The result is None on Linux, where only root may read the rules. Raises `StartFailed` if the system doesn't tell.
    """
    if KIND == "linux":
        return None
    # Firewalls know the program that listens, while `sys.executable` may be the launcher of a virtual environment.
    program = psutil.Process().exe()
    return windows.obstacles(program, ports) if KIND == "windows" else macos.obstacles(program)


__all__ = ["KIND", "Obstacle", "explain_no_route", "obstacles"]
