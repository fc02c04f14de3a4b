"""One host inside the holder: its namespaces, its init process, and its programs.

The network and the host name survive a kill. Processes, `/proc` and mounts belong to the host's pid namespace, so
killing its init process kills everything on the host.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from tests.support import fork_server

from . import kernel, switch
from .control import LabError

ROOT = Path(__file__).parents[2]
"""The checkout whose node runs on the hosts."""

NODE_MODULE = "ariacluster_node.main"

SUBNET = "10.77.0"
ULA = "fd77:77:77:77"
MARK = "LC_LAB_OF_HOST"
"""Environment variable of all processes on a host, with the lab's folder and the host's name."""

_OWN = Path("/proc/self/ns")
_STAYING = {"net": kernel.NEWNET, "uts": kernel.NEWUTS}
_POWERED = {"ipc": kernel.NEWIPC, "mnt": kernel.NEWNS}


@dataclass
class ForkedNode:
    """A node that is a fork of the holder, with the fields of `subprocess.Popen` that the holder uses."""

    pid: int
    returncode: int | None = None


Child = subprocess.Popen[bytes] | ForkedNode


class Machine:
    """A host. `address` is None without IPv4, `ula` is None with only link-local IPv6. `files` is the host's folder."""

    def __init__(self, name: str, number: int, files: Path, *, ipv4: bool, ula: bool) -> None:
        if not 1 <= number <= 250:
            raise LabError("a lab has at most 250 hosts")
        self.name = name
        self.number = number
        self.files = files
        self.hardware = f"02:00:0a:4d:00:{number:02x}"
        self.second_hardware = f"02:00:0a:4d:01:{number:02x}"
        self.address = f"{SUBNET}.{number}" if ipv4 else None
        self.ula = f"{ULA}::{number:x}" if ula else None
        self.paused = False
        self.node: Child | None = None
        self._init = 0
        self._spaces: dict[str, int] = {}
        files.mkdir(parents=True, exist_ok=True)

    @property
    def network(self) -> int:
        """A file descriptor of its network namespace."""
        return self._spaces["net"]

    @property
    def data(self) -> Path:
        """The node's data folder."""
        return self.files / "data"

    @property
    def log(self) -> Path:
        """The log file of all runs of the node."""
        return self.files / "log"

    @property
    def running(self) -> bool:
        """Whether the node is running or paused."""
        return self.node is not None and self.node.returncode is None

    def power_on(self) -> None:
        """Start the init process if necessary. The first start creates the network namespace."""
        if self._init:
            return
        known, status_fd = os.pipe()
        kernel.unshare(kernel.NEWPID)
        own = os.open(_OWN / "pid", os.O_RDONLY)
        self._init = os.fork()
        if self._init == 0:
            self._be_init(status_fd)
        kernel.setns(own, kernel.NEWPID)
        os.close(own)
        os.close(status_fd)
        text = os.read(known, 1000)
        os.close(known)
        if text != b"up":
            raise LabError(f"{self.name} does not start: {text.decode(errors='replace')}")
        for kind in ("pid", *_POWERED, *(_STAYING if "net" not in self._spaces else ())):
            self._spaces[kind] = os.open(f"/proc/{self._init}/ns/{kind}", os.O_RDONLY)

    def connect(self) -> None:
        """Bring up the interfaces and assign their addresses. Called once."""
        with kernel.inside(self.network, kernel.NEWNET):
            for where in ("all", "default", switch.PORT_OF_HOST):
                settings = Path("/proc/sys/net/ipv6/conf", where)
                if settings.exists():
                    (settings / "accept_dad").write_text("0")  # skip duplicate address detection, which takes a second
                    (settings / "keep_addr_on_down").write_text("1")
            switch.run("ip", "link", "set", "lo", "up")
            self._take(self.address, self.ula)
            switch.run(*f"ip link set {switch.PORT_OF_HOST} up".split())

    def readdress(self, address: str) -> None:
        """Change the address, as DHCP might."""
        with kernel.inside(self.network, kernel.NEWNET):
            sixth = ":" in address
            if before := self.ula if sixth else self.address:
                switch.run(*f"ip addr del {_with_net(before)} dev {switch.PORT_OF_HOST}".split())
            if sixth:
                self.ula = address
            else:
                self.address = address
            self._take(address)

    def link(self, up: bool) -> None:
        """Bring the interface up or down."""
        with kernel.inside(self.network, kernel.NEWNET):
            switch.run("ip", "link", "set", switch.PORT_OF_HOST, "up" if up else "down")

    def socket(self, family: int, kind: int) -> socket.socket:
        """Create a socket on this host. It stays in this namespace when passed to another process."""
        with kernel.inside(self.network, kernel.NEWNET):
            return socket.socket(family, kind)

    def spawn(
        self, command: Sequence[str], files: Sequence[int], environment: Mapping[str, str]
    ) -> subprocess.Popen[bytes]:
        """Start a process on this host with the given stdin, stdout and stderr. Raise LabError on failure."""
        self.power_on()
        stdin, stdout, stderr = files
        with kernel.inside(self._spaces["pid"], kernel.NEWPID):
            try:
                return subprocess.Popen(
                    command,
                    stdin=stdin,
                    stdout=stdout,
                    stderr=stderr,
                    env=self._marked(environment),
                    start_new_session=True,
                    preexec_fn=self._enter,
                )
            except (OSError, subprocess.SubprocessError) as error:
                raise LabError(f"{command[0]} does not start on {self.name}: {error}") from None

    def start_node(self, module: str, flags: Sequence[str], environment: Mapping[str, str]) -> None:
        """Start this checkout's node with the host's folders. Raise LabError if it is already running."""
        if self.running:
            raise LabError(f"the node of {self.name} runs already")
        folders = ["--data", str(self.data), "--dir", str(self.files / "downloads")]
        arguments = [*folders, "--no-ui", *flags]
        environment = {**self.environment(), **environment}
        with open(os.devnull, "rb") as nothing, self.log.open("ab") as log:
            if module == NODE_MODULE and fork_server.is_enabled():
                self.node = self._fork_node(arguments, log.fileno(), environment)
            else:
                command = [sys.executable, "-m", module, *arguments]
                self.node = self.spawn(command, [nothing.fileno(), log.fileno(), log.fileno()], environment)

    def environment(self) -> dict[str, str]:
        """Return our environment without node settings, with the host's home folder and the checkout first on the path."""
        kept = {key: value for key, value in os.environ.items() if not key.startswith(("ARIACLUSTER_", "PYTEST_"))}
        return {
            **kept,
            "ARIACLUSTER_MACHINE": "server",  # the hosts would see the battery of this machine
            "ARIACLUSTER_DHT_ENTRY": "",  # no test may look up a public host
            "HOME": str(self.files),
            "XDG_CONFIG_HOME": str(self.files / ".config"),
            "XDG_DATA_HOME": str(self.files / ".local/share"),
            "XDG_RUNTIME_DIR": str(self.files / "runtime"),
            "PYTHONPATH": str(ROOT),
        }

    def signal(self, number: int) -> None:
        """Signal all processes except init."""
        for pid in self._processes():
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def pause(self) -> None:
        """Stop all processes. The kernel still accepts packets."""
        seen: set[int] = set()
        while new := set(self._processes()) - seen:  # repeat for processes forked in the meantime
            self.signal(signal.SIGSTOP)
            seen |= new
        self.paused = True

    def resume(self) -> None:
        """Continue after `pause`."""
        self.signal(signal.SIGCONT)
        self.paused = False

    def power_off(self) -> int:
        """Kill all processes. Return the pid of init, which the caller must reap, or 0 if the host was off."""
        init, self._init = self._init, 0
        self.paused = False
        if init:
            os.kill(init, signal.SIGKILL)
            for kind in ("pid", *_POWERED):
                os.close(self._spaces.pop(kind))
        return init

    def copy_data(self, other: Machine) -> None:
        """Replace the data folder with a copy of that of `other`. Raise LabError if the node is running."""
        self.wipe()
        if other.data.exists():
            shutil.copytree(other.data, self.data, symlinks=True)

    def wipe(self) -> None:
        """Remove the data folder. Raise LabError if the node is running."""
        if self.running:
            raise LabError(f"the node of {self.name} runs: stop it first")
        if self.data.exists():
            shutil.rmtree(self.data)

    def _marked(self, environment: Mapping[str, str]) -> dict[str, str]:
        return {**environment, MARK: f"{self.files.parent.parent}:{self.name}"}

    def _fork_node(self, arguments: Sequence[str], output: int, environment: Mapping[str, str]) -> ForkedNode:
        """Start the node as a fork of the holder, so that its code is imported only once."""
        self.power_on()
        fork_server.preload(NODE_MODULE)
        request = fork_server.Request([NODE_MODULE, *arguments], self._marked(environment), str(self.files))
        with kernel.inside(self._spaces["pid"], kernel.NEWPID):
            pid = os.fork()
            if pid == 0:
                self._be_node(request, output)
        return ForkedNode(pid)

    def _be_node(self, request: fork_server.Request, output: int) -> NoReturn:
        code = 1
        try:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            self._enter()
            fork_server.become(request, output)
            fork_server.close_inherited_files()
            sys.modules[NODE_MODULE].main()
            code = 0
        except SystemExit as ended:
            code = int(ended.code or 0)
        except BaseException:
            traceback.print_exc()
        finally:  # The forked holder must never continue.
            sys.stdout.flush()
            os._exit(code)

    def _take(self, *addresses: str | None) -> None:
        for address in filter(None, addresses):
            no_doubt = " nodad" if ":" in address else ""
            switch.run(*f"ip addr add {_with_net(address)} dev {switch.PORT_OF_HOST}{no_doubt}".split())

    def _processes(self) -> list[int]:
        if not self._init:
            return []
        here = os.fstat(self._spaces["pid"]).st_ino
        found = []
        for entry in Path("/proc").iterdir():
            with suppress(OSError, ValueError):
                pid = int(entry.name)
                if pid != self._init and (entry / "ns/pid").stat().st_ino == here:
                    found.append(pid)
        return found

    def _enter(self) -> None:
        for kind, flag in {**_STAYING, **_POWERED}.items():
            kernel.setns(self._spaces[kind], flag)
        os.chdir(self.files)

    def _be_init(self, status_fd: int) -> NoReturn:
        try:
            signal.set_wakeup_fd(-1)
            for number in (signal.SIGTERM, signal.SIGINT):
                signal.signal(number, signal.SIG_IGN)
            signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps orphans
            if "net" in self._spaces:
                for kind, flag in _STAYING.items():
                    kernel.setns(self._spaces[kind], flag)
            else:
                kernel.unshare(kernel.NEWNET | kernel.NEWUTS)
                socket.sethostname(self.name)
            kernel.unshare(kernel.NEWIPC | kernel.NEWNS)
            kernel.mount("proc", "/proc")
            with suppress(OSError):  # fails without root if parts of /sys are masked
                kernel.mount("sysfs", "/sys")
            os.write(status_fd, b"up")
            os.closerange(0, os.sysconf("SC_OPEN_MAX"))
            while True:
                signal.pause()
        except BaseException as error:
            with suppress(OSError):
                os.write(status_fd, str(error).encode())
        finally:  # the forked holder must never continue
            os._exit(1)


def _with_net(address: str) -> str:
    return f"{address}/64" if ":" in address else f"{address}/24"
