"""The soak test notices each kind of problem."""

import hashlib
from pathlib import Path
from typing import Any

import pytest

from .judge import Download, check_at_rest, check_log, read_disk
from .usage import Sample, check_flat, check_released

FILES = {"group/one": "1", "group/two": "2"}


def task(*hosts: str, **changes: Any) -> dict[str, Any]:
    fields = {"id": "id", "name": "group", "status": "completed", "reason": "", "transfers": [], "damaged": []}
    return fields | {"locations": [{"node": {"name": host}} for host in hosts]} | changes


@pytest.mark.parametrize(
    ("wish", "tasks", "disks", "expected"),
    [
        ({}, [task("a")], {"a": FILES, "b": {}}, ""),
        ({"excused": {"b"}}, [task("a", "b")], {"a": FILES, "b": FILES}, ""),
        ({"excused": {"b"}}, [task("a")], {"a": FILES, "b": {"group/one": "1"}}, "one on b belongs to no"),
        ({"excused": {"b"}}, [task("a")], {"a": FILES, "b": {"group/one": "wrong"}}, "one on b belongs to no"),
        ({}, [], {"a": FILES}, "is lost"),
        ({}, [task("a"), task("a", id="twin")], {"a": FILES}, "should not be in the list"),
        ({}, [task("a", status="delivering")], {"a": FILES}, "not come to rest"),
        ({}, [task("a", transfers=["b"])], {"a": FILES}, "not come to rest"),
        ({}, [task("a")], {"a": FILES | {"group/two": "wrong"}}, "intact on []"),
        ({}, [task("a")], {"a": {"group/one": "1"}}, "intact on []"),
        ({}, [task("a")], {"a": FILES, "b": FILES}, "listed on ['a']"),
        ({}, [task("a")], {"a": FILES, "b": {"group/one": "1"}}, "one on b belongs to no"),
        ({}, [task("a")], {"a": FILES | {"group/one.1": "1"}}, "one.1 on a belongs to no"),
        ({}, [task("a", "b")], {"a": FILES, "b": FILES}, "should be 1"),
        ({"targets": {"a"}, "excused": {"a"}}, [task("a", "b")], {"a": FILES, "b": FILES}, "should be 1"),
        ({"copies": 2}, [task("a")], {"a": FILES}, "should be 2"),
        ({"targets": {"b"}}, [task("a")], {"a": FILES}, "missing on ['b']"),
    ],
)
def test_disks_are_compared_with_wishes_and_claims(wish: Any, tasks: Any, disks: Any, expected: str) -> None:
    problems = "\n".join(check_at_rest([Download("group", FILES, "id", **wish)], tasks, disks))
    assert expected in problems if expected else not problems


def test_all_files_outside_staging_are_read(tmp_path: Path) -> None:
    for name in ("group/one", ".hidden", ".ariacluster/marker"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(b"x")
    assert read_disk(tmp_path) == dict.fromkeys(["group/one", ".hidden"], hashlib.sha256(b"x").hexdigest())


def test_errors_and_tracebacks_are_problems() -> None:
    assert len(check_log("a", 'level=warning event=x\nlevel=error event=x\nlevel=info exception="Traceback (most')) == 2


def test_leaks_are_problems() -> None:
    assert len(list(check_flat("node", [Sample(1, 100 + n / 2, 30 + n, 9 + n // 3) for n in range(60)]))) == 3


def test_idle_process_must_release_descriptors() -> None:
    assert list(check_released("node", Sample(1, 100, 30, 9), Sample(1, 100, 35, 9)))


def test_warm_up_and_spike_are_no_leak() -> None:
    assert not list(check_flat("node", [Sample(1, min(n, 20) * 5, 90 if n == 59 else 30, 9) for n in range(60)]))


def test_restart_does_not_hide_leak() -> None:
    assert list(check_flat("node", [Sample(n // 5, 100 + n % 5 * 20, 30, 9) for n in range(60)]))
