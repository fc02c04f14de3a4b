"""Format of log lines, and the secrets that are removed from them."""

import errno
import io
import json
import logging
import sys
import threading
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Literal

import pytest
import structlog

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.member import Member
from ariacluster_node.events import terminal_messages
from ariacluster_node.state.history import Entry
from ariacluster_node.system import logs


@pytest.fixture(autouse=True)
def _restore_logging() -> Iterator[None]:
    root = logging.getLogger()
    before, level = root.handlers[:], root.level
    yield
    structlog.reset_defaults()
    logs._fields.clear()
    logs._node_names.clear()
    root.handlers[:] = before
    root.setLevel(level)
    for name in logs.QUIET:
        logging.getLogger(name).setLevel(logging.NOTSET)


class Written:
    """Captures standard error from its creation on."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, form: Literal["text", "json"], level: str = "info") -> None:
        self._stream = io.StringIO()
        monkeypatch.setattr(sys, "stderr", self._stream)
        logs.configure(level, form)
        self.log = structlog.get_logger()

    def lines(self) -> list[str]:
        return self._stream.getvalue().splitlines()

    def only(self) -> str:
        [line] = self.lines()
        return line

    def json(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.only())
        return found


def test_text_line_is_logfmt(monkeypatch: pytest.MonkeyPatch) -> None:
    written = Written(monkeypatch, "text")
    logs.bind(on="nas", on_id="00aa")
    written.log.warning("transfer abandoned", task="17", reason='it says "no"\nand no more', whole=False)
    stamp, rest = written.only().split(" ", 1)
    assert datetime.fromisoformat(stamp.removeprefix("timestamp=")).tzinfo
    assert rest == (
        'level=warning event="transfer abandoned" task=17 reason="it says \\"no\\"\\nand no more" whole=false on=nas on_id=00aa'
    )


def test_json_line(monkeypatch: pytest.MonkeyPatch) -> None:
    written = Written(monkeypatch, "json")
    logs.bind(on="nas", on_id="00aa")
    written.log.warning("transfer abandoned", task="17", bytes=5, whole=False)
    line = written.json()
    assert datetime.fromisoformat(line.pop("timestamp")).tzinfo
    assert line == {
        "level": "warning", "event": "transfer abandoned", "task": "17", "bytes": 5, "whole": False, "on": "nas",
        "on_id": "00aa",
    }  # fmt: skip


@pytest.mark.parametrize("form", ["text", "json"])
def test_exception_is_one_line_without_local_variables(
    form: Literal["text", "json"], monkeypatch: pytest.MonkeyPatch
) -> None:
    written = Written(monkeypatch, form)
    key = "5ec4e7"
    try:
        raise ValueError(f"{len(key)} letters")
    except ValueError:
        written.log.exception("it failed")
    assert "ValueError" in written.only() and "6 letters" in written.only()
    assert "5ec4e7" not in written.only()


@pytest.mark.parametrize("form", ["text", "json"])
def test_libraries_and_threads_log_in_the_same_format(
    form: Literal["text", "json"], monkeypatch: pytest.MonkeyPatch
) -> None:
    written = Written(monkeypatch, form)
    logs.bind(on="nas")
    logging.getLogger("zeroconf").info("chatter")
    logging.getLogger("zeroconf").warning("trouble with %s", "eth0", exc_info=OSError(errno.ENETUNREACH, "down"))
    thread = threading.Thread(target=lambda: structlog.get_logger().info("from a thread", term=3))
    thread.start()
    thread.join()
    first, second = written.lines()
    if form == "json":
        assert json.loads(first) | {"timestamp": ""} == {
            "timestamp": "", "level": "warning", "event": "trouble with eth0", "on": "nas",
        }  # fmt: skip
        assert json.loads(second)["on"] == "nas"
    else:
        assert 'level=warning event="trouble with eth0" on=nas' in first
        assert 'event="from a thread" term=3 on=nas' in second


def test_node_name_is_logged_beside_its_id(monkeypatch: pytest.MonkeyPatch) -> None:
    written = Written(monkeypatch, "text")
    names = {"00aa": "nas"}
    written.log.info("peer disconnected", node="00aa", where="10.0.0.2:7946")
    logs.name_nodes(lambda node: names.get(node, node))
    written.log.info("peer disconnected", node="00aa", where="10.0.0.2:7946")
    written.log.warning("peer rejected", peer="00aa", node="00bb")
    written.log.info("away", node="nas")
    written.log.info("voters", node=3, peer=None)
    text = [line.split(" level=")[1].split(" ", 1)[1] for line in written.lines()]
    assert text == [
        'event="peer disconnected" node=00aa where=10.0.0.2:7946',
        'event="peer disconnected" node=nas where=10.0.0.2:7946 node_id=00aa',
        'event="peer rejected" peer=nas node=00bb peer_id=00aa',
        "event=away node=nas",
        "event=voters node=3 peer=",
    ]


def test_lower_levels_are_not_logged(monkeypatch: pytest.MonkeyPatch) -> None:
    written = Written(monkeypatch, "text", "warning")
    written.log.info("decided")
    logging.getLogger("some.library").info("chatter")
    assert written.lines() == []
    written.log.error("somebody has to act")
    assert "level=error" in written.only()


class Full(io.StringIO):
    def write(self, line: str) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.parametrize("stream", [Full(), io.StringIO()], ids=["full", "closed"])
def test_line_that_cannot_be_written_is_dropped(monkeypatch: pytest.MonkeyPatch, stream: io.StringIO) -> None:
    if type(stream) is io.StringIO:
        stream.close()
    monkeypatch.setattr(sys, "stderr", stream)
    logs.configure("info", "text")
    structlog.get_logger().error("the disk is full")


SECRET = "s3cr3t"


@pytest.mark.parametrize("form", ["text", "json"])
@pytest.mark.parametrize(
    "known",
    [
        f"cannot reach ftp://ada:{SECRET}@example.org/file",
        f"https://{SECRET}@example.org:8443/x?y=1 said no",
        f"http://ada:{SECRET}@[2001:db8::1]/x",
        f"Authorization: Basic {SECRET}",
        f"headers: ['Cookie: a={SECRET}; b={SECRET}', 'Accept: */*']",
        f"{{'proxy-authorization': 'Bearer {SECRET}'}}",
        f"set-cookie={SECRET}",
    ],
)
def test_secrets_in_foreign_messages_are_hidden(
    form: Literal["text", "json"], known: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = Written(monkeypatch, form)
    written.log.warning("attempt failed", aria2=known, code=3)
    assert SECRET not in written.only()
    assert logs.HIDDEN in written.only()
    assert ("example.org" in known) <= ("example.org" in written.only()), "the rest stays"
    if form == "json":
        assert written.json()["code"] == 3


@pytest.mark.parametrize(
    "known", ["http://example.org/a@b", "ada@example.org", "nas:8000 does not answer", "cookies: none"]
)
def test_text_without_secrets_is_unchanged(known: str, monkeypatch: pytest.MonkeyPatch) -> None:
    written = Written(monkeypatch, "json")
    written.log.info("said", what=known)
    assert written.json()["what"] == known


@pytest.mark.parametrize("on_loopback", [True, False])
def test_start_message_says_who_can_reach_the_node(on_loopback: bool) -> None:
    member = Member(id="a", name="nas", address="127.0.0.1", port=8000, raft_address="127.0.0.1:8001")
    text = terminal_messages.start_message(member, "home", Path("/srv"), link="", on_loopback=on_loopback)
    assert ("Only this machine" in text, "is private" in text) == (on_loopback, not on_loopback)


def test_start_message_has_the_link_for_the_first_browser() -> None:
    member = Member(id="a", name="nas", address="192.0.2.7", port=8000, raft_address="192.0.2.7:8001")
    link = "http://192.0.2.7:8080/login#secret"
    assert link in terminal_messages.start_message(member, "home", Path("/srv"), link=link, on_loopback=False)


def test_terminal_does_not_repeat_own_warnings_as_events(capsys: pytest.CaptureFixture[str]) -> None:
    crashes = [Entry(1, 1000, Kind.NODE_ARIA2_CRASHED, node=name, node_name=name) for name in ("pi", "nas")]
    terminal_messages.print_events(crashes, "pi")
    [line] = capsys.readouterr().err.splitlines()
    assert "nas" in line
