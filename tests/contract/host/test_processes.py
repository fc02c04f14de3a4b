"""Processes, their children and the requests to stop them, on every system."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from ariacluster.host import children, processes, runtime_files, signals
from tests.support.waiting import guard

PIPE = subprocess.PIPE


@contextmanager
def python(program: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, "-c", program, *arguments], stdin=PIPE, stdout=PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def read_pid(process: subprocess.Popen[bytes]) -> int:
    assert process.stdout
    return int(process.stdout.readline())


def wait_for_end(process: psutil.Process) -> None:
    deadline = time.monotonic() + guard()
    with suppress(psutil.NoSuchProcess):
        while process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
            assert time.monotonic() < deadline, "the process still runs"
            time.sleep(0.05)


def test_process_exists_until_it_ends() -> None:
    with python("import os; print(os.getpid(), flush=True); input()") as process:
        pid = read_pid(process)
        assert processes.exists(pid) and processes.exists(pid), "asking does not end it"
        assert pid in processes.with_descendants(process.pid)
        process.communicate(b"\n")
    assert process.returncode == 0
    assert not processes.exists(pid) and not processes.exists(2**70)


def test_limits_and_extras_never_fail() -> None:
    program = """
from ariacluster.host import heap, processes
processes.raise_file_limit(2**40)
assert processes.file_limit() >= 1024 and processes.user_name()
processes.lower_priority()
heap.share_one_heap()
heap.trim_heap()
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_replaced_process_has_the_arguments_and_exit_code_of_the_module(tmp_path: Path) -> None:
    (tmp_path / "other.py").write_text("import sys; print(ascii(sys.argv[1:])); sys.exit(7)")
    program = (
        "from ariacluster.host.processes import replace_process; replace_process('other', ['a \"b', '*', '\\xe4'])"
    )
    search_path = os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])])
    ran = subprocess.run([sys.executable, "-c", program], stdout=PIPE, env=os.environ | {"PYTHONPATH": search_path})
    assert (ran.returncode, ran.stdout.strip()) == (7, ascii(['a "b', "*", "ä"]).encode())


STOPS_GENTLY = """
import asyncio, os
from ariacluster.host import signals
async def main():
    asked = asyncio.Event()
    signals.on_terminate(asked.set)
    print(os.getpid(), flush=True)
    await asked.wait()
    signals.ignore_signals()
asyncio.run(main())
print(os.getpid(), flush=True)
input()
"""


def test_terminate_reaches_the_event_loop_and_can_then_be_ignored() -> None:
    with python(STOPS_GENTLY) as process:
        for _ in range(2):
            read_pid(process)
            assert signals.terminate(process.pid)
        process.communicate(b"\n", guard())
    assert process.returncode == 0
    assert not signals.terminate(process.pid)


@pytest.mark.parametrize("name", ["SIGINT", "SIGBREAK"] if sys.platform == "win32" else ["SIGINT"])
def test_key_wakes_the_event_loop(name: str) -> None:
    program = f"""
import asyncio, signal, threading
from ariacluster.host import signals
async def main():
    pressed = asyncio.Event()
    signals.on_interrupt(pressed.set)
    threading.Timer(0.1, signal.raise_signal, [signal.{name}]).start()
    await pressed.wait()
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=guard())


async def test_child_has_pipes_and_a_known_code_when_it_is_killed() -> None:
    program = "import os, time; print(os.getpid(), flush=True); time.sleep(100)"
    child = await children.spawn(sys.executable, "-c", program, stdout=PIPE)
    assert child.stdout
    behind_launcher = psutil.Process(int(await child.stdout.readline()))
    child.kill()
    await child.communicate()
    assert child.returncode in children.KILLED_CODES
    await asyncio.to_thread(wait_for_end, behind_launcher)


HAS_GRANDCHILD = """
import asyncio, sys
from ariacluster.host import children
CHILD = "import subprocess, sys; subprocess.run([sys.executable, '-c', sys.argv[1]], stdout=sys.stdout)"
GRANDCHILD = "import os, time; print(os.getppid(), flush=True); time.sleep(100)"
async def main():
    await (await children.spawn(sys.executable, "-c", CHILD, GRANDCHILD, stdout=sys.stdout)).wait()
asyncio.run(main())
"""


@pytest.mark.skipif(sys.platform != "win32", reason="elsewhere, children watch their parent themselves")
def test_killed_process_leaves_no_descendant() -> None:
    with python(HAS_GRANDCHILD) as parent:
        descendant = psutil.Process(read_pid(parent))
    wait_for_end(descendant)


class Shell(asyncio.SubprocessProtocol):
    def __init__(self) -> None:
        self.output = b""
        self.closed = asyncio.Event()

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self.output += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()


async def run_in_shell(command: str, **variables: str) -> tuple[int | None, str]:
    shell = Shell()
    async with children.shell(command, os.environ | variables, shell) as transport:
        await exited(transport)
    await shell.closed.wait()
    transport.close()
    return transport.get_returncode(), shell.output.decode().strip()


async def exited(transport: asyncio.SubprocessTransport) -> None:
    while transport.get_returncode() is None:  # noqa: ASYNC110
        await asyncio.sleep(0.02)


async def test_shell_never_runs_the_text_of_a_variable() -> None:
    if await run_in_shell("exit 3") == (0, ""):
        pytest.skip("the shell is a stub")
    name = 'Grüße 日本 "& echo no; $(echo no) `echo no` %PATH%'
    command = 'echo "$env:NAME"; exit 3' if sys.platform == "win32" else 'echo "$NAME"; exit 3'
    assert await run_in_shell(command, NAME=name) == (3, name)


def test_runtime_folder_is_found_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RUNTIME_DIRECTORY", raising=False)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    assert runtime_files.create_runtime_folder() in runtime_files.trusted_folders()


def test_file_is_stale_once_its_writer_has_ended(tmp_path: Path) -> None:
    file = tmp_path / "running"
    with python("import os; print(os.getpid(), flush=True); input()") as process:
        pid = read_pid(process)
        file.touch()
        assert runtime_files.writer_runs(file, pid)
        process.communicate(b"\n")
    assert not runtime_files.writer_runs(file, pid)


@pytest.mark.skipif(sys.platform == "linux", reason="Linux has marks, and empties its runtime folders")
def test_later_process_with_the_same_id_is_not_the_writer(tmp_path: Path) -> None:
    file = tmp_path / "running"
    file.touch()
    before_start = psutil.Process().create_time() - 60
    os.utime(file, (before_start, before_start))
    assert not runtime_files.writer_runs(file, os.getpid())
