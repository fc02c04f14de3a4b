"""The parts of pysyncobj that our Raft replaces on import."""

import importlib
import io
import os
import pickle
import pkgutil
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

import pysyncobj
import pytest

from ariacluster.domain.errors import StartFailed
from ariacluster_node.raft import pysyncobj_patch
from ariacluster_node.raft.core import Core
from ariacluster_node.raft.store.disk import Disk
from ariacluster_node.raft.store.snapshots import Snapshots
from ariacluster_node.raft.store.wal import Wal, Write
from tests.support.waiting import guard

EXECUTED: list[str] = []
PICKLING = ("load", "loads", "dump", "dumps")


def note(text: str) -> None:
    EXECUTED.append(text)


class Bomb:
    def __reduce__(self) -> tuple[Any, ...]:
        return note, ("boom",)


@pytest.fixture(autouse=True)
def as_installed() -> Iterator[None]:
    EXECUTED.clear()
    yield
    pysyncobj_patch.install()


def modules() -> list[ModuleType]:
    """Import and return all modules of the library."""
    return [
        importlib.import_module(f"pysyncobj.{info.name}")
        for info in pkgutil.iter_modules(pysyncobj.__path__)
        if info.name not in ("syncobj_admin", "win_inet_pton")  # a script, and a module that patches `socket`
    ]


# -- pickle ----------------------------------------------------------------------------------------------------------


def test_malicious_pickle_works_when_unpatched() -> None:
    """Otherwise the tests below would prove nothing."""
    pickle.loads(pickle.dumps(Bomb()))
    assert EXECUTED == ["boom"]


@pytest.mark.parametrize("name", PICKLING)
def test_library_pickle_is_disabled(name: str) -> None:
    bomb = pickle.dumps(Bomb(), protocol=2)
    given: dict[str, tuple[Any, ...]] = {
        "load": (io.BytesIO(bomb),),
        "loads": (bomb,),
        "dump": (Bomb(), io.BytesIO()),
        "dumps": (Bomb(),),
    }
    with pytest.raises(pysyncobj_patch.Unpicklable):
        getattr(sys.modules["pysyncobj.pickle"], name)(*given[name])
    assert EXECUTED == []


def test_no_module_of_the_library_can_pickle_or_unpickle() -> None:
    reached = 0
    for module in modules():
        for name, value in vars(module).items():
            held = (
                vars(value) if isinstance(value, ModuleType) and value.__name__ == "pysyncobj.pickle" else {name: value}
            )
            for inner, function in held.items():
                if isinstance(function, FunctionType) and inner in PICKLING:
                    reached += 1
                    with pytest.raises(pysyncobj_patch.Unpicklable):
                        function(b"", io.BytesIO())
    assert reached > 10, "the library imports it in several ways"


def test_no_module_of_the_library_holds_the_original_functions() -> None:
    """Not under another name either."""
    for module in modules():
        for name, value in vars(module).items():
            if isinstance(value, FunctionType) and value.__module__ == "pysyncobj.pickle":
                assert value.__name__ not in PICKLING, f"{module.__name__}.{name}"


def test_modules_loaded_later_get_the_disabled_functions() -> None:
    code = (
        "import ariacluster_node.raft.pysyncobj_patch as library, sys\n"
        "import pysyncobj.journal, pysyncobj.tcp_connection, pysyncobj.batteries, pysyncobj.transport\n"
        "for loads in (pysyncobj.journal.loads, pysyncobj.tcp_connection.pickle.loads):\n"
        "    try:\n"
        "        loads(b'N.')\n"
        "    except library.Unpicklable:\n"
        "        continue\n"
        "    sys.exit('it unpickles')\n"
    )
    subprocess.run([sys.executable, "-P", "-c", code], check=True, timeout=guard(60))


def test_standard_pickle_is_untouched() -> None:
    """Other libraries may need it."""
    assert pickle.loads(pickle.dumps([1, "two"])) == [1, "two"]


# -- time, journal, poller, sockets ----------------------------------------------------------------------------------


def test_injected_clock_is_used() -> None:
    pysyncobj_patch.install(lambda: 41.5)
    assert pysyncobj_patch.now() == 41.5
    assert sys.modules["pysyncobj.syncobj"].monotonicTime() == 41.5


def test_injected_journal_is_used() -> None:
    log = object()
    assert sys.modules["pysyncobj.syncobj"].createJournal(log) is log


def test_install_is_idempotent() -> None:
    pysyncobj_patch.install()
    pysyncobj_patch.install()
    with pytest.raises(pysyncobj_patch.Unpicklable):
        sys.modules["pysyncobj.pickle"].loads(b"N.")


@pytest.mark.parametrize("name", ["inet_pton", "inet_ntop"])
def test_socket_module_is_intact(name: str) -> None:
    assert getattr(socket, name) is getattr(__import__("_socket"), name)


@pytest.mark.parametrize(("family", "text"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "fe80::1")])
def test_address_packing_round_trip(family: socket.AddressFamily, text: str) -> None:
    assert socket.inet_ntop(family, socket.inet_pton(family, text)) == text


# -- resources of a core ---------------------------------------------------------------------------------------------


class Outside:
    """A host and connections that do nothing."""

    def supports(self, payload: bytes) -> bool:
        return True

    def __init__(self) -> None:
        self.applied: list[bytes] = []

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        self.applied += [payload for _, payload in entries]

    def write(self, write: Write) -> None:
        write.run()

    def congested(self, node: str) -> bool:
        return False

    def send(self, node: str, message: object) -> bool:
        return False

    def _nothing(self, *_: Any, **__: Any) -> None:
        """Do nothing."""

    flush = want = settle = restore = freeze = changed = _nothing


def core_in(folder: Path, outside: Outside) -> Core:
    folder.mkdir(exist_ok=True)
    disk = Disk(folder)
    return Core(
        "a",
        bootstrap=("a",),
        wal=Wal(disk, base=None, entropy=os.urandom),
        snapshots=Snapshots(disk),
        links=outside,
        host=outside,
        random=lambda: 0.5,
    )


def open_files() -> list[str]:
    found = []
    for number in os.listdir("/proc/self/fd"):
        try:
            found.append(os.readlink(f"/proc/self/fd/{number}"))
        except OSError:  # the listing itself
            continue
    return sorted(found)


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="needs Linux to list open files")
def test_core_opens_its_log_and_nothing_else(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No poller, no pipe, no socket, no thread; and the log is closed with it."""
    for name in ("epoll", "poll", "select"):
        monkeypatch.delattr(select, name)
    seconds = 0.0
    pysyncobj_patch.install(lambda: seconds)
    before, threads = open_files(), threading.active_count()
    outside = Outside()
    cores = [core_in(tmp_path / str(number), outside) for number in range(5)]
    for core in cores:
        for _ in range(20):
            seconds += 0.1  # until it has elected itself
            core.tick()
        core.submit(b"one", None)
        for _ in range(3):
            core.tick()
    assert outside.applied == [b"one"] * 5, "they live"
    more = [name for name in open_files() if name not in before]
    assert len(open_files()) == len(before) + 5
    assert all(Path(name).is_relative_to(tmp_path) for name in more), more
    assert threading.active_count() == threads
    for core in cores:
        core.close()
    assert open_files() == before


# -- version ---------------------------------------------------------------------------------------------------------


def test_installed_version_is_the_pinned_one() -> None:
    pysyncobj_patch.check_version()
    project = Path(__file__).parents[3] / "pyproject.toml"
    assert f'"pysyncobj=={pysyncobj_patch.NEEDED_VERSION}"' in project.read_text()


@pytest.mark.parametrize("version", ["0.3.14", "0.3.18", "1.0.0", ""])
def test_other_version_is_refused_with_advice(monkeypatch: pytest.MonkeyPatch, version: str) -> None:
    monkeypatch.setattr(pysyncobj_patch, "VERSION", version)
    with pytest.raises(StartFailed) as failed:
        pysyncobj_patch.check_version()
    assert pysyncobj_patch.NEEDED_VERSION in failed.value.detail
    assert version in failed.value.detail
    assert "pip install" in failed.value.detail
