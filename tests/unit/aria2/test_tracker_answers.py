"""Which answers of trackers users see, and which parts of links they don't."""

from pathlib import Path
from urllib.parse import quote

import pytest

from ariacluster.credential_detection import redact_url
from ariacluster.domain.documents.torrent import read_torrent
from ariacluster.messages import to_text
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.interface import FetchedDocument
from ariacluster_node.aria2.linked_documents import Ended, check_completed
from ariacluster_node.aria2.tracker_answers import MAX_WORDS_CHARS, TrackerAnswers
from ariacluster_node.gateway.errors import GatewayError, status_error
from tests.support.bencoding import bencode
from tests.support.servers.torrent import make_torrent

KEY = "0123456789abcdef0123456789abcdef"
PEERS = bencode({"interval": 1, "peers": b""})
REFUSAL = bencode({"failure reason": "No"})
WARNING = bencode({"interval": 1, "warning message": "Low ratio"})
DOWN = status_error(502, "a", 0)


def shown(*outcomes: bytes | GatewayError, needs_peers: bool = True, has_udp_tracker: bool = False) -> str:
    answers = TrackerAnswers()
    for host, outcome in zip("abc", outcomes, strict=False):
        answers.record(f"http://{host}/shortkey/announce", outcome)
    return to_text(answers.describe(needs_peers=needs_peers, has_udp_tracker=has_udp_tracker))


def test_failure_is_shown_only_if_no_other_tracker_may_work() -> None:
    assert shown(DOWN, REFUSAL, PEERS) == ""
    assert shown(DOWN, REFUSAL) == shown(DOWN, REFUSAL, needs_peers=False) == "The tracker b says: No"
    assert shown(REFUSAL, needs_peers=False, has_udp_tracker=True) == ""
    assert shown(REFUSAL, WARNING) == "The tracker b says: Low ratio"


@pytest.mark.parametrize("outcome", [DOWN, b"<html>", b"", b"\x1f\x8bbroken"])
def test_tracker_without_words_is_shown_only_if_peers_are_lacking(outcome: bytes | GatewayError) -> None:
    assert shown(outcome).startswith("The tracker a doesn't work.")
    assert shown(outcome, needs_peers=False) == ""


def test_words_are_short_printable_and_without_keys() -> None:
    assert shown(bencode({"failure reason": f"Bad\x1b\nSHORTKEY, {KEY}"})) == "The tracker a says: Bad  ***, ***"
    assert len(shown(bencode({"failure reason": "word " * 100_000}))) < MAX_WORDS_CHARS + 30


@pytest.mark.parametrize(
    "path",
    ["/torrent/7/download/{}", "/torrent/download/7.{}", "/rss/7/{}/a.torrent", "/{}/announce", "/dl/{}/a.torrent"],
)
def test_key_in_the_path_of_a_torrent_is_hidden(path: str) -> None:
    assert redact_url(f"https://site{path.format(KEY)}?a=1") == f"https://site{path.format('***')}?a=1"


@pytest.mark.parametrize("path", [f"/torrents/{KEY}/film.mkv", f"/blobs/{KEY}", "/torrents/debian-12.5.iso.torrent"])
def test_other_paths_are_shown(path: str) -> None:
    assert redact_url(f"https://site{path}") == f"https://site{path}"


@pytest.mark.parametrize(("private", "count"), [(True, 1), (False, 2)])
def test_private_torrent_keeps_only_the_users_tracker_of_its_magnet_link(
    tmp_path: Path, private: bool, count: int
) -> None:
    (tmp_path / "file").write_bytes(b"x")
    torrent = make_torrent(tmp_path / "file", f"http://own/{KEY}/announce", private=private)
    (tmp_path / f"{torrent.infohash}.torrent").write_bytes(torrent.data)
    job = Aria2Job(gid="1", urls=(f"{torrent.magnet}&tr={quote('udp://public:1', safe='')}",), folder=tmp_path)
    [fetched] = check_completed([Ended(job)])
    assert isinstance(fetched, FetchedDocument)
    assert read_torrent(fetched.file.data).trackers == ((torrent.announce,), ("udp://public:1",))[:count]
