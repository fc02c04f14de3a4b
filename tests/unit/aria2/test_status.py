"""Conversion of aria2's download lists to our status. The samples come from aria2c 1.36."""

from typing import Any

from ariacluster_node.aria2.interface import Download
from ariacluster_node.aria2.status import FirstSpeeds, entries, families, fold

TASK = "00000000000000aa"


def listed(gid: str, status: str, done: int = 0, total: int = 0, **more: Any) -> dict[str, Any]:
    """Return one entry as in tellActive, tellWaiting and tellStopped, with the keys that we request."""
    entry = {
        "gid": gid,
        "status": status,
        "completedLength": str(done),
        "totalLength": str(total),
        "downloadSpeed": "0",
        "uploadSpeed": "0",
        "connections": "0",
    }
    if status in ("complete", "error", "removed"):
        entry |= {"errorCode": "0", "errorMessage": ""}
    return entry | more


def folded(*structs: dict[str, Any]) -> dict[str, Download]:
    return {
        root: fold(root, family) for root, family in families(entries([list(structs)]), {"/metalink": TASK}).items()
    }


def test_plain_download_is_unchanged() -> None:
    active = listed(TASK, "active", 5, 10, downloadSpeed="7", uploadSpeed="3", connections="8")
    assert folded(active) == {
        TASK: Download(gid=TASK, status="active", completed=5, total=10, speed=7, upload_speed=3, connections=8)
    }


def test_error_with_code_and_text() -> None:
    failed = folded(listed(TASK, "error", errorCode="3", errorMessage="Resource not found"))[TASK]
    assert (failed.status, failed.error_code, failed.error_message) == ("error", 3, "Resource not found")


def test_metalink_is_complete_only_when_every_file_is() -> None:
    one = listed("1", "complete", 10, 10, dir="/metalink")
    for status in ("waiting", "paused", "removed"):
        assert folded(one, listed("2", status, dir="/metalink"))[TASK].status == status
    whole = folded(one, listed("2", "complete", 20, 20, dir="/metalink"))[TASK]
    assert (whole.status, whole.completed, whole.total) == ("complete", 30, 30)


def test_error_of_one_file_fails_the_metalink() -> None:
    download = folded(
        listed("2", "active", 1, 20, dir="/metalink"),
        listed("1", "error", 4, 10, dir="/metalink", errorCode="3", errorMessage="Resource not found"),
    )[TASK]
    assert (download.status, download.error_code, download.error_message) == ("error", 3, "Resource not found")


def test_unrelated_downloads_stay_separate() -> None:
    download = folded(
        listed("1", "active", dir="/metalink"), listed("bb", "waiting"), listed("cc", "error", errorCode="1")
    )
    assert {gid: one.status for gid, one in download.items()} == {TASK: "active", "bb": "waiting", "cc": "error"}


def test_check_counts_once_no_file_of_a_metalink_downloads() -> None:
    done = listed("1", "complete", 10, 10, dir="/metalink")
    running = listed("2", "active", 20, 20, dir="/metalink", verifiedLength="5", downloadSpeed="9")
    pending = listed("3", "active", 30, 30, dir="/metalink", verifyIntegrityPending="true")
    fetching = listed("4", "active", 1, 40, dir="/metalink", downloadSpeed="7")
    families = [(pending,), (done, running, pending), (running, fetching)]
    downloads = [folded(*family)[TASK] for family in families]
    assert [(download.checked, download.speed) for download in downloads] == [(0, 0), (15, 0), (None, 7)]


def test_speed_is_hidden_at_each_start_of_a_download() -> None:
    first_speeds = FirstSpeeds()
    polls = [(0.0, "active"), (0.01, "active"), (1.0, "active"), (2.0, "paused"), (3.0, "active"), (4.0, "active")]
    shown = [first_speeds.hide({TASK: Download(gid=TASK, status=status, speed=5)}, now)[TASK] for now, status in polls]
    assert [download.speed for download in shown if download.status == "active"] == [0, 0, 5, 0, 5]
