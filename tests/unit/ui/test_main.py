"""The web app's process: how it ends."""

import sys
from pathlib import Path

import pytest

from ariacluster.host import heap
from tests.support import processes

FAILING_STORE = """
import os, sys
from pathlib import Path
from ariacluster_ui import main, store
async def run(self):
    raise ZeroDivisionError("on purpose")
store.Store.run = run
os.chdir(sys.argv[1])
main.run(main.Options(url="http://127.0.0.1:9", token="", socket_path=Path("socket"), storage=Path(sys.argv[1])))
"""


@pytest.mark.medium
async def test_web_app_exits_when_the_store_fails(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FAILING_STORE, str(tmp_path)]
    app = await processes.start(command, tmp_path, name="app")
    assert await app.wait(timeout=20) == 1
    assert "on purpose" in await app.text()


def test_memory_is_trimmed_without_an_error_if_the_c_library_is_not_glibc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctypes.CDLL", lambda _: object())
    heap.trim_heap()
