"""Checks whether this machine can run a lab."""

import functools
import os
import shutil
import subprocess
import sys

import pytest

from tests.support.waiting import guard

# Tries every kernel feature that a lab needs, in temporary namespaces.
_PROBE = """
ip link add probe type bridge
ip link add probe1 type veth peer name probe2
tc qdisc add dev probe1 root tbf rate 1mbit burst 64kb latency 100ms
nft 'add table bridge probe; add chain bridge probe f { type filter hook forward priority 0; };
     add rule bridge probe f udp dport 5353 numgen random mod 100 < 30 drop'
"""
_NETWORKS_PROBE = """
ip tuntap add probe mode tun
nft 'add table ip probe; add chain ip probe n { type nat hook postrouting priority 100; };
     add rule ip probe n ct state new masquerade'
"""
_PACKAGES = {"unshare": "util-linux", "ip": "iproute2", "tc": "iproute2", "nft": "nftables"}
_SBIN = ":/usr/sbin:/sbin"


def path() -> str:
    """Return PATH extended by the folders of the network tools."""
    return os.environ.get("PATH", os.defpath) + _SBIN


def namespaces() -> list[str]:
    """Return a command prefix that runs a program as the init process of new namespaces."""
    rootless = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    kinds = ["--net", "--mount", "--uts", "--ipc", "--pid"]
    return ["unshare", *rootless, *kinds, "--fork", "--kill-child", "--mount-proc"]


@functools.cache
def available() -> str | None:
    """Return why no lab can be created, or None. The first call takes about 50 ms."""
    if sys.platform != "linux":
        return "the lab needs Linux: its hosts are network namespaces"
    if missing := {package for program, package in _PACKAGES.items() if not shutil.which(program, path=path())}:
        return f"the lab needs more programs: apt-get install {' '.join(sorted(missing))}"
    return _probe(_PROBE, "network namespaces")


@functools.cache
def networks_available() -> str | None:
    """Return why a lab can't have firewalls, NAT and VPNs, or None."""
    if reason := available():
        return reason
    if not all(shutil.which(program, path=path()) for program in ("wireguard-go", "wg")):
        return "the lab needs more programs: apt-get install wireguard-go wireguard-tools"
    return _probe(_NETWORKS_PROBE, "tunnels and NAT")


def _probe(script: str, what: str) -> str | None:
    try:
        tried = subprocess.run(
            [*namespaces(), "sh", "-ec", script],
            env={**os.environ, "PATH": path()},
            capture_output=True,
            text=True,
            check=False,
            timeout=guard(),
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"the lab cannot make {what} here: {error}"
    if tried.returncode != 0:
        text = tried.stderr.strip().splitlines()
        hint = "" if os.geteuid() == 0 else " (try as root)"
        return f"the lab cannot make {what} here{hint}: {text[0] if text else tried.returncode}"
    return None


needed = pytest.mark.skipif(available() is not None, reason=available() or "")
"""The mark of tests that need a lab."""

networks_needed = pytest.mark.skipif(networks_available() is not None, reason=networks_available() or "")
"""The mark of tests that use `networks/equipment.py`."""
