"""The holder of a lab: the init process of its namespaces, so the kernel removes everything when it exits.

Run `python -m tests.lab.holder --folder FOLDER [--ipv6-only] [--no-ula] [--end-with PID]`. With `--end-with`, it exits when
that process does, such as the test that has started it.

It is single-threaded, because namespaces are entered per thread. It handles requests in order; only those that wait for
a process are answered later.
"""

import argparse
import fcntl
import os
import selectors
import signal
import socket
import sys
import traceback
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from . import control, kernel
from .control import LabError
from .machine import Child, Machine
from .switch import Switch, wire

Files = list[int]
_SOCKETS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


class Holder:
    """Serves the control socket in `folder`. Each request calls the method of the same name.

    `creator` is a pidfd of the process with which the lab ends, if any.
    """

    def __init__(self, folder: Path, *, ipv6_only: bool, ula: bool, creator: int | None) -> None:
        self.folder = folder
        self.ipv6_only = ipv6_only
        self.ula = ula
        self.machines: dict[str, Machine] = {}
        self.switch = Switch()
        self._creator = creator
        self._selector = selectors.DefaultSelector()
        self._waiting: defaultdict[int, list[socket.socket]] = defaultdict(list)  # clients waiting for a pid to exit
        self._children: dict[int, Child] = {}
        self._owner: dict[socket.socket, int] = {}  # the process to kill if the client disconnects
        self._actions: dict[str, Callable[..., Any]] = {
            "hosts": self.hosts,
            "add": self.add,
            "start": self.start,
            "signal": self.signal,
            "kill": self.kill,
            "pause": lambda host: self._at(host).pause(),
            "resume": lambda host: self._at(host).resume(),
            "cut": self.cut,
            "heal": self.heal,
            "shape": lambda host, rate: self.switch.shape(host, self._at(host).network, rate),
            "shape_from": lambda host, source, rate: self.switch.shape_from(host, source, rate),
            "multicast": self.multicast,
            "address": lambda host, address: self._at(host).readdress(address),
            "link": lambda host, up: self._at(host).link(up),
            "wipe": lambda host: self._at(host).wipe(),
            "clone": lambda source, target: self._at(target).copy_data(self._at(source)),
            "split": lambda hosts: self.switch.split(self._at(host).name for host in hosts),
            "bridge": self.switch.bridge,
            "plug_in": self.plug_in,
            "wire": self.wire,
        }

    def serve(self) -> None:
        """Serve until asked to stop. The caller then exits, which ends the lab."""
        listener = control.listen(self.folder)
        woken, wakes = os.pipe()
        os.set_blocking(wakes, False)
        signal.set_wakeup_fd(wakes, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self._selector.register(listener, selectors.EVENT_READ)
        self._selector.register(woken, selectors.EVENT_READ)
        if self._creator is not None:
            self._selector.register(self._creator, selectors.EVENT_READ)
        while True:
            for key, _ in self._selector.select():
                if key.fileobj is listener:
                    visitor, _ = listener.accept()
                    self._selector.register(visitor, selectors.EVENT_READ)
                elif key.fileobj == woken:
                    os.read(woken, 4096)
                    self._reap()
                elif key.fd == self._creator or self._serve_one(cast(socket.socket, key.fileobj)):
                    return

    # -- requests -----------------------------------------------------------------------------------------------

    def hosts(self) -> tuple[list[dict[str, Any]], Files]:
        """Return all hosts, with a pidfd (pidfd_open(2)) for each running node in the same order."""
        known = [
            {
                "name": machine.name,
                "address": machine.address,
                "ula": machine.ula,
                "files": str(machine.files),
                "running": machine.running,
                "paused": machine.paused,
                "code": machine.node.returncode if machine.node else None,
            }
            for machine in self.machines.values()
        ]
        return known, [kernel.pidfd_open(m.node.pid) for m in self.machines.values() if m.node and m.running]

    def add(self, name: str) -> None:
        if name in self.machines:
            raise LabError(f"the host {name} already exists")
        files = self.folder / "hosts" / name
        machine = Machine(name, len(self.machines) + 1, files, ipv4=not self.ipv6_only, ula=self.ula or self.ipv6_only)
        machine.power_on()
        self.switch.plug_in(name, machine.hardware, machine.network)
        machine.connect()
        self.machines[name] = machine

    def plug_in(self, host: str, interface: str) -> None:
        """Connect a second interface of the host to the first switch."""
        machine = self._at(host)
        self.switch.plug_in(f"second{machine.number}", machine.second_hardware, machine.network, interface)

    def wire(self, host: str, interface: str, other: str, other_interface: str) -> None:
        wire(self._at(host).network, interface, self._at(other).network, other_interface)

    def start(self, host: str, module: str, flags: list[str], environment: dict[str, str]) -> None:
        machine = self._at(host)
        machine.start_node(module, flags, environment)
        if machine.node is not None:
            self._children[machine.node.pid] = machine.node

    def signal(self, host: str, number: int) -> None:
        """Signal only the node."""
        machine = self._at(host)
        if machine.node is None or not machine.running:
            raise LabError(f"no node runs on {host}")
        os.kill(machine.node.pid, number)

    def kill(self, host: str) -> None:
        if init := self._at(host).power_off():
            while self._reap_one(block=True) != init:
                pass

    def cut(self, a: str, b: str | None, one_way: bool) -> None:
        self.switch.cut(self._at(a).name, self._at(b).name if b else None, one_way=one_way)

    def heal(self, a: str | None, b: str | None) -> None:
        self.switch.heal(self._at(a).name if a else None, self._at(b).name if b else None)

    def multicast(self, host: str | None, lost: int) -> None:
        self.switch.lose_multicast(self._at(host).name if host else None, lost)

    def _at(self, host: str) -> Machine:
        try:
            return self.machines[host]
        except KeyError:
            raise LabError(f"there is no host {host}; there are {', '.join(self.machines) or 'none'}") from None

    # -- clients and children -----------------------------------------------------------------------------------

    def _serve_one(self, visitor: socket.socket) -> bool:
        """Handle one request. Return True if the holder should stop."""
        if visitor.fileno() < 0:  # closed in the meantime
            return False
        files: Files = []
        try:
            request, files = control.receive(visitor)
            return self._answer(visitor, request.pop("action"), request, files)
        except LabError as error:
            self._reply(visitor, {"error": str(error)})
        except EOFError, ConnectionError:
            self._dismiss(visitor)
        except Exception as error:
            traceback.print_exc()
            self._reply(visitor, {"error": f"{type(error).__name__}: {error}"})
        finally:
            for file in files:
                os.close(file)
        return False

    def _answer(self, visitor: socket.socket, action: str, words: dict[str, Any], files: Files) -> bool:
        match action:
            case "down":
                self._reply(visitor, {})
                return True
            case "socket":
                machine = self._at(words["host"])
                family = socket.AF_INET6 if words["ipv6"] else socket.AF_INET
                with machine.socket(family, _SOCKETS[words["kind"]]) as made:
                    self._reply(visitor, {}, [made.fileno()])
            case "wait":  # replies with the node's exit code
                node = self._at(words["host"]).node
                if node is None or node.returncode is not None:
                    self._reply(visitor, {"answer": node.returncode if node else None})
                else:
                    self._waiting[node.pid].append(visitor)
            case "exec":  # replies with the exit code; a disconnect kills the command
                machine = self._at(words["host"])
                environment = {**machine.environment(), **words["environment"]}
                child = machine.spawn(words["command"], files, environment)
                self._children[child.pid] = child
                self._waiting[child.pid].append(visitor)
                self._owner[visitor] = child.pid
            case _ if action in self._actions:
                answer = self._actions[action](**words)
                sent: Files = []
                if action == "hosts":
                    answer, sent = answer
                self._reply(visitor, {"answer": answer}, sent)
                for file in sent:
                    os.close(file)
            case _:
                raise LabError("unknown action")
        return False

    def _reply(self, visitor: socket.socket, message: object, files: Files | None = None) -> None:
        with suppress(OSError):  # the client has disconnected
            control.send(visitor, message, files or [])
        self._dismiss(visitor)

    def _dismiss(self, visitor: socket.socket) -> None:
        if pid := self._owner.pop(visitor, 0):
            child = self._children.get(pid)
            if child is not None and child.returncode is None:
                os.kill(pid, signal.SIGKILL)
        for waiting in self._waiting.values():
            if visitor in waiting:
                waiting.remove(visitor)
        self._selector.unregister(visitor)
        visitor.close()

    def _reap(self) -> None:
        while self._reap_one(block=False):
            pass

    def _reap_one(self, *, block: bool) -> int:
        """Reap one child and reply to its waiters. Return its pid, or 0 if none has exited."""
        try:
            pid, status = os.waitpid(-1, 0 if block else os.WNOHANG)
        except ChildProcessError:
            return 0
        if child := self._children.pop(pid, None):
            child.returncode = os.waitstatus_to_exitcode(status)
            for visitor in list(self._waiting.pop(pid, ())):
                self._owner.pop(visitor, None)
                self._reply(visitor, {"answer": child.returncode})
        return pid


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--folder", type=Path, required=True)
    parser.add_argument("--ipv6-only", action="store_true")
    parser.add_argument("--no-ula", action="store_true")
    parser.add_argument("--end-with", type=int)
    options, _ = parser.parse_known_args()  # As a fork, it also gets the arguments of Python.
    try:
        fcntl.flock(os.open(options.folder, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit("another lab runs in this folder")
    creator = kernel.pidfd_open(options.end_with) if options.end_with else None
    kernel.become_init()
    Holder(options.folder, ipv6_only=options.ipv6_only, ula=not options.no_ula, creator=creator).serve()
    os._exit(0)


if __name__ == "__main__":
    main()
