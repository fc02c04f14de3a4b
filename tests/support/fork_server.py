"""Start a Python program by forking a process that has already imported it. For a node, that saves over a second of CPU time.

The result is a real process with its own session, which can be paused and killed. It differs from a normal start in three
ways: `/proc` shows the command line and environment of the server, the hash seed is the server's, and variables that the
interpreter itself reads, such as `PYTHONPATH`, have no effect.
"""

import asyncio
import atexit
import gc
import importlib
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import NamedTuple, NoReturn

_MAX_REQUEST_BYTES = 200_000
_MAX_REPLY_BYTES = 32


def is_enabled() -> bool:
    """Return whether programs may be forked. Only pytest enables it, so that benchmarks measure the real program."""
    return os.environ.get("TEST_FORK") == "1"


class Request(NamedTuple):
    """How to run the program."""

    argv: Sequence[str]
    env: Mapping[str, str]
    cwd: str


class ForkedProcess:
    """A program that `ForkServer.start` has started, with the parts of `subprocess.Popen` that tests need."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._returncode: int | None = None
        reply = channel.recv(_MAX_REPLY_BYTES)
        if not reply.startswith(b"pid "):
            channel.close()
            raise RuntimeError("The fork server could not start the program. Its output has the reason.")
        self.pid = int(reply.removeprefix(b"pid "))
        channel.setblocking(False)

    def poll(self) -> int | None:
        """Return None while it runs, then its exit code, or the negative number of the signal that has killed it."""
        if self._returncode is None:
            try:
                self._returncode = int(self._channel.recv(_MAX_REPLY_BYTES))
            except BlockingIOError:
                return None
            self._channel.close()
        return self._returncode

    async def wait(self) -> int:
        """Return the exit code. Kill the program if the wait is canceled."""
        with self._channel:
            try:
                return int(await asyncio.get_running_loop().sock_recv(self._channel, _MAX_REPLY_BYTES))
            except asyncio.CancelledError:
                os.kill(self.pid, signal.SIGKILL)
                raise


class ForkServer:
    """A process that has imported `modules`. For each `start`, a child of it runs `main()` of the first one.

    For the command line `python -c CODE`, the child runs that code instead.
    The server ends with the process that has created it.
    """

    def __init__(self, modules: Sequence[str], env: Mapping[str, str]) -> None:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours, theirs:
            # The command returns at once and leaves the server behind, because some tests expect to have no children.
            subprocess.run([sys.executable, "-P", __file__, *modules], stdin=theirs.fileno(), env=env, check=True)
            self._requests = ours.detach()

    def start(self, request: Request, stdin: int, stdout: int, stderr: int) -> ForkedProcess:
        """Start the program with these file descriptors. Blocking."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs, socket.socket(fileno=os.dup(self._requests)) as requests:
            socket.send_fds(requests, [json.dumps(request).encode()], [theirs.fileno(), stdin, stdout, stderr])
        return ForkedProcess(ours)


def preload(*modules: str) -> None:
    """Import a program before it is forked."""
    for module in modules:
        importlib.import_module(module)
    gc.freeze()  # Otherwise the first collection in each child would visit, and so copy, all these objects.


def become(request: Request, output: int) -> None:
    """Make a forked child look like a program that has just been started in a session of its own."""
    os.setsid()
    os.chdir(request.cwd)
    os.environ.clear()
    os.environ.update(request.env)
    sys.argv[:] = request.argv
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(output, 1)
    os.dup2(output, 2)


def close_inherited_files() -> None:
    """Close all file descriptors except stdin, stdout and stderr, as `subprocess` does."""
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))


def _serve() -> None:
    """Fork a supervisor and a program for each request on stdin. Return only in the process of a program."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel reaps the supervisors.
    requests = socket.socket(fileno=0)
    while True:
        data, descriptors, _, _ = socket.recv_fds(requests, _MAX_REQUEST_BYTES, 4)
        if not data:
            os._exit(0)
        channel, stdin, stdout, stderr = descriptors
        if os.fork() == 0:
            break
        for descriptor in descriptors:
            os.close(descriptor)

    requests.detach()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if program := os.fork():
        _supervise(program, channel)
    become(Request(*json.loads(data)), stdout)
    os.dup2(stdin, 0)
    os.dup2(stderr, 2)
    os.write(channel, b"pid %d" % os.getpid())
    close_inherited_files()


def _supervise(pid: int, channel: int) -> NoReturn:
    """Report the exit of the program. It stays a zombie until the test has read that, so that its pid is not reused."""
    try:
        ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert ended is not None
        os.write(channel, b"%d" % (ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status))
        os.read(channel, 1)
    finally:
        os.waitpid(pid, 0)
        os._exit(0)


def _run(main_module: str) -> NoReturn:
    if sys.argv[1:2] == ["-c"]:
        code = sys.argv[2]
        sys.argv[:3] = ["-c"]
        exec(code, {"__name__": "__main__"})
        sys.exit()
    sys.exit(sys.modules[main_module].main())


def _skip_freeing_of_objects() -> None:
    """End a program whose threads and exit handlers are done. To free its objects, it would copy the server's memory."""
    if isinstance(exit_code, int):
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(exit_code)


if __name__ == "__main__":
    if os.fork():
        os._exit(0)
    os.setsid()
    sys.path.append(os.path.abspath(f"{__file__}/../../.."))  # some programs are modules of `tests`
    main_module = sys.argv[1]
    exit_code: int | str | None = None
    atexit.register(_skip_freeing_of_objects)  # The first handler runs last.
    preload(*sys.argv[1:])
    _serve()
    try:
        _run(main_module)
    except SystemExit as end:
        exit_code = end.code or 0
        raise
