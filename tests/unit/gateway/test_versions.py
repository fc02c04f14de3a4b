"""Validators, the comparison of versions, and their record."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster_node.gateway.response_headers import parse_date
from ariacluster_node.gateway.version_record import VersionRecord
from ariacluster_node.gateway.versions import (
    Case,
    FileState,
    Verdict,
    Version,
    compare,
    content_id_of,
    is_confirmed,
    judge,
    match,
    version_of,
)
from ariacluster_node.storage.partial_downloads import VERSIONS

OLD, NEW = "Wed, 21 Oct 2015 07:28:00 GMT", "Thu, 22 Oct 2015 07:28:00 GMT"
JUST_NOW, NOW, LATER = (f"Fri, 23 Oct 2015 07:28:0{second} GMT" for second in (0, 1, 2))
SAME, CHANGED, CHECK_HEAD, CHECK_DATE = Verdict.SAME, Verdict.CHANGED, Verdict.CHECK_HEAD, Verdict.CHECK_DATE


def version(etag: str = "", modified: str = "", size: int = 5, head: str = "") -> Version:
    return version_of({"ETag": etag, "Last-Modified": modified}, size, head, parse_date(NOW))


@pytest.mark.parametrize(
    ("etag", "modified", "validator"),
    [
        ('"a"', OLD, f'etag:"a" date:{OLD}'),
        ("", JUST_NOW, ""),
        ('W/"a"', OLD, f"date:{OLD}"),
        ('W/"a"', "", ""),
        ("a", "", ""),
        (f'"{"a" * 500}"', OLD, f"date:{OLD}"),
        ('"\xe4\udcff"', "yesterday", ""),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_only_strong_validators_are_stored(etag: str, modified: str, validator: str) -> None:
    assert version(etag, modified).validator == validator


def test_age_of_a_date_is_measured_by_the_servers_clock() -> None:
    assert version_of({"Date": OLD, "Last-Modified": OLD}, 5, "", parse_date(NOW)).validator == ""


@pytest.mark.parametrize(
    ("one", "other", "verdict"),
    [
        (version(), version(), SAME),
        (version(), version('"a"', OLD), SAME),
        (version('"a"'), version('"a"', size=0), SAME),
        (version('"a"'), version('"a"', size=6), CHANGED),
        (version('"a"', head="1"), version('"a"', head="2"), CHANGED),
        (version('"a"', head="1"), version('"a"'), SAME),
        (version('"a"'), version('"b"'), CHANGED),
        (version('"a"', OLD), version('"b"', OLD), CHECK_HEAD),
        (version('"a"', OLD), version('"b"', OLD, size=6), CHANGED),
        (version('"a"', JUST_NOW), version('"b"', JUST_NOW), CHANGED),
        (version('"a"', OLD), version('"a"', NEW), CHECK_HEAD),
        (version('"a"', JUST_NOW), version('"a"', NOW), SAME),
        (version('"a"', OLD), version('"b"', NEW), CHANGED),
        (version("", OLD), version("", NEW), CHANGED),
        (version("", OLD), version("", NOW), CHANGED),
        (version("", JUST_NOW), version("", NOW), CHECK_DATE),
        (version('"a"', OLD), version("", OLD), SAME),
        (version('"a b:c"'), version('"a b:c"', OLD), SAME),
        (version('W/"1"'), version('W/"2"'), CHANGED),
        (version("1"), version("2"), CHANGED),
        (version("1"), version('"1"'), SAME),
        (version('W/"1"'), version('"1"'), SAME),
        (version('W/"1"', OLD), version('W/"1"', NEW), CHANGED),
        (version("a" * 500 + "1"), version("a" * 500 + "2"), CHANGED),
    ],
)
def test_verdict_in_either_order(one: Version, other: Version, verdict: Verdict) -> None:
    assert (compare(one, other), compare(other, one)) == (verdict, verdict)


def file_with(known: Version, **state: bool) -> FileState:
    """Return a file that has bytes of this version, from the mirror `first` on the server `one.example`."""
    return FileState({"first": replace(known, links="links", server="one.example")}, "links", **state)


A = version('"a"', OLD, head="1")
FILE, VERIFIED = file_with(A), file_with(A, has_checksum=True)
RELINKED = FILE._replace(links="other links")
FIRST, SECOND, SAME_SERVER = ("first", "one.example"), ("second", "two.example"), ("second", "one.example")


@pytest.mark.parametrize(
    ("file", "mirror", "seen", "case", "verdict"),
    [
        (FileState({}, "links", is_resumed=True), FIRST, A, Case.UNKNOWN_BYTES, CHANGED),
        (file_with(replace(A, has_checksum=True)), FIRST, A, Case.UNKNOWN_BYTES, CHANGED),
        (file_with(A, in_metalink=True), FIRST, A, Case.UNKNOWN_BYTES, CHANGED),
        (FileState({}, "links"), FIRST, A, Case.FIRST_RESPONSE, SAME),
        (FileState({}, "links", is_resumed=True, has_checksum=True), FIRST, A, Case.FIRST_RESPONSE, SAME),
        (FILE, FIRST, A, Case.KNOWN_SOURCE, SAME),
        (FILE, FIRST, version(), Case.KNOWN_SOURCE, CHANGED),
        (FILE, FIRST, version('"b"', NEW), Case.KNOWN_SOURCE, CHANGED),
        (FILE, FIRST, version('"b"', OLD), Case.KNOWN_SOURCE, CHECK_HEAD),
        (file_with(version('"a"', OLD)), FIRST, version('"b"', OLD), Case.KNOWN_SOURCE, CHANGED),
        (file_with(version("", JUST_NOW)), FIRST, version("", NOW), Case.KNOWN_SOURCE, CHECK_DATE),
        (FILE, SECOND, version('"a"'), Case.KNOWN_SOURCE, SAME),
        (VERIFIED, FIRST, version('"b"', NEW), Case.KNOWN_SOURCE, CHANGED),
        (VERIFIED._replace(is_in_doubt=True), FIRST, version('"b"', NEW), Case.CHECKSUM, SAME),
        (VERIFIED, SECOND, version('"b"', LATER), Case.CHECKSUM, SAME),
        (VERIFIED, SECOND, version(size=6), Case.CHECKSUM, CHANGED),
        (VERIFIED, SECOND, version(head="2"), Case.CHECKSUM, CHANGED),
        (RELINKED, SECOND, version('"b"', NEW), Case.NEW_LINKS, SAME),
        (RELINKED, SECOND, version('"b"', NEW, head="2"), Case.NEW_LINKS, CHANGED),
        (RELINKED, SAME_SERVER, version('"b"'), Case.NEW_LINKS, SAME),
        (RELINKED, SAME_SERVER, version('"b"', NEW), Case.NEW_LINKS, CHANGED),
        (FILE, SECOND, version('"b"', NEW), Case.FURTHER_MIRROR, SAME),
        (FILE, SECOND, version('"b"', NEW, size=6), Case.FURTHER_MIRROR, CHANGED),
        (FILE, SECOND, version('"b"', LATER), Case.FURTHER_MIRROR, CHECK_DATE),
    ],
)
def test_response_is_judged_by_its_case(
    file: FileState, mirror: tuple[str, str], seen: Version, case: Case, verdict: Verdict
) -> None:
    judgment = judge(file, *mirror, seen)
    assert (judgment.case, judgment.verdict) == (case, verdict)


@pytest.mark.parametrize(
    ("whole", "expected"),
    [(version('"b"', head="1"), True), (version('"b"', head="2"), False), (version('"c"', head="1"), False)],
)
def test_further_mirror_must_keep_its_version_and_begin_with_the_known_bytes(whole: Version, expected: bool) -> None:
    assert is_confirmed(version('"b"'), whole, "1") is expected


def test_first_date_after_the_start_of_the_download_is_checked() -> None:
    assert compare(version(), version("", LATER)) is CHECK_DATE


@pytest.mark.parametrize(
    ("one", "other", "matches"),
    [
        (version(), version(), False),
        (version('"a"', OLD), version('"a"', NEW), True),
        (version('"a"', OLD), version('"b"', OLD), False),
        (version('"a"', OLD), version("", OLD), True),
        (version('"a"'), version("", OLD), False),
    ],
)
def test_finished_file_is_reused_only_with_proof(one: Version, other: Version, matches: bool) -> None:
    assert match(one.validator, other.validator) is match(other.validator, one.validator) is matches


async def test_last_whole_line_of_the_record_counts(tmp_path: Path) -> None:
    record = VersionRecord(tmp_path)
    (tmp_path / "x.aria2").touch()
    (tmp_path / "x").write_bytes(b"part")
    await record.save("x", {"link": version('"1"')})
    await record.save("y", {"link": version('"2"')})
    (tmp_path / VERSIONS).write_bytes((tmp_path / VERSIONS).read_bytes()[:-5] + b"\xff")
    await record.save("x", {"link": version('"3"')})
    await asyncio.to_thread(record.load)
    assert record.versions == {"x": {"link": version('"3"')}}
    assert "x" in record.partial_files


@pytest.mark.parametrize(
    ("first", "is_kept"),
    [
        (Version(size=9, etag='"a"'), True),
        (Version(size=9, etag='W/"a"'), False),
        (Version(size=9, etag='"a"', has_checksum=True), False),
    ],
)
def test_content_id_survives_a_new_start_only_for_a_proven_version(first: Version, is_kept: bool) -> None:
    ids = {content_id_of(replace(first, generation=generation)) for generation in ("one", "two")}
    assert len(ids) == (1 if is_kept else 2)
