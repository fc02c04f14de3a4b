"""The files with the sessions of a command line."""

import stat
from pathlib import Path

import pytest

from ariacluster.client import saved_logins
from ariacluster.client.saved_logins import SavedLogin

NAS, PI, STRANGER = "http://nas:8000", "http://192.0.2.8:8000", "http://192.0.2.9:8000"


@pytest.fixture(autouse=True)
def empty_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))


def test_session_goes_only_to_its_address_and_the_listed_nodes() -> None:
    saved_logins.save(SavedLogin(url=NAS, session="secret", members=[PI]))
    assert [saved_logins.session_for(url) for url in (NAS, PI, STRANGER)] == ["secret", "secret", ""]
    assert saved_logins.session_for("http://nas:8001") == ""


def test_login_at_an_address_wins_over_a_cluster_that_lists_it() -> None:
    saved_logins.save(SavedLogin(url=STRANGER, session="theirs", members=[NAS, PI]))
    saved_logins.save(SavedLogin(url=NAS, session="ours"))
    assert saved_logins.session_for(NAS) == "ours"


def test_only_the_user_can_read_a_login() -> None:
    saved_logins.save(SavedLogin(url=NAS, code="7KQ2-M9XD-4HTB"))
    saved_logins.save(SavedLogin(url=NAS, session="secret"))
    [file] = saved_logins.folder().iterdir()
    assert (stat.S_IMODE(file.stat().st_mode), stat.S_IMODE(file.parent.stat().st_mode)) == (0o600, 0o700)


@pytest.mark.parametrize("content", [b"", b"[]", b'{"url": "\xff"}'])
def test_damaged_file_counts_as_no_login(content: bytes) -> None:
    saved_logins.save(SavedLogin(url=NAS, session="secret"))
    next(saved_logins.folder().iterdir()).write_bytes(content)
    assert (saved_logins.load(NAS), saved_logins.sessions()) == (SavedLogin(url=NAS), [])
