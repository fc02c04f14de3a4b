"""Decide whether two responses belong to one version of a file. Sections are those of RFC 9110."""

import re
import zlib
from collections.abc import Mapping, Sequence
from enum import Enum
from itertools import pairwise

import msgspec
from msgspec.structs import replace

from ariacluster_node.gateway.response_headers import encoding_of, media_type_of, parse_date, server_time

MAX_ETAG_CHARS = 200
"""A longer ETag is kept only as a checksum, and counts as weak."""

FRESH_MS = 60_000
"""A more recent date proves little: scripts send the current time, and a file may change twice in a second (8.8.2.2)."""

MAX_ZONE_LAG_MS = 12 * 3_600_000
"""No time zone is further behind GMT."""

_STRONG = re.compile(r'"[\x21\x23-\x7e]*"')
_PARTS = re.compile(r'(?:etag:("[^"]*"))? ?(?:date:(.*))?')


class Version(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The version of a file, as a response describes it. Unknown fields are empty or 0.

    `size` in bytes. `date`: the server's time of the response, in ms since the epoch. `head`: a hash of the first bytes.
    `links`: a hash of the task's links at that time. `server`: that of the link. `is_unsteady`: a validator has been
    dropped, because it differs between responses with the same file. `in_metalink` and `has_checksum`: as in the `FileSpec` at
    that time.
    """

    size: int = 0
    etag: str = ""
    last_modified: str = ""
    date: int = 0
    head: str = ""
    media_type: str = ""
    encoding: str = ""
    links: str = ""
    server: str = ""
    is_unsteady: bool = False
    in_metalink: bool = False
    has_checksum: bool = False

    @property
    def modified(self) -> int:
        """The modification date in ms since the epoch."""
        return parse_date(self.last_modified)

    @property
    def opaque_etag(self) -> str:
        """The ETag for a weak comparison (8.8.3.2). Some servers leave out the quotes."""
        return self.etag.removeprefix("W/").strip('"')

    @property
    def strong_etag(self) -> str:
        return self.etag if _STRONG.fullmatch(self.etag) else ""

    @property
    def strong_date(self) -> str:
        """The modification date, unless it is too recent to identify the version."""
        return self.last_modified if self.modified <= self.date - FRESH_MS else ""

    @property
    def validator(self) -> str:
        """The strong validators as they are stored with a task; see `match`."""
        etag, date = self.strong_etag, self.strong_date
        return " ".join(part for part in (etag and f"etag:{etag}", date and f"date:{date}") if part)


class Verdict(Enum):
    SAME = "same"
    CHANGED = "changed"
    CHECK_HEAD = "the same if the first bytes are: the machines of one site often have their own ETags or dates"
    CHECK_DATE = "the same if the date keeps moving: a script sends the current time"


def version_of(headers: Mapping[str, str], size: int | None, head: str, now: int) -> Version:
    """Return the version of a successful response. `now` (ms) is used if the server sends no date."""
    etag, last_modified = headers.get("ETag", "").strip(), headers.get("Last-Modified", "").strip()
    if len(etag) > MAX_ETAG_CHARS or not etag.isascii():
        etag = f"W/{zlib.crc32(etag.encode(errors='surrogateescape')):08x}"
    return Version(
        size=size or 0,
        etag=etag,
        last_modified=last_modified if parse_date(last_modified) else "",
        date=server_time(headers, now),
        head=head,
        media_type=media_type_of(headers).encode("ascii", "replace").decode(),
        encoding=encoding_of(headers).encode("ascii", "replace").decode(),
    )


def compare(known: Version, seen: Version) -> Verdict:
    """Compare a response with the version of the bytes that were downloaded before it."""
    if _differ(known.size, seen.size) or _differ(known.head, seen.head):
        return Verdict.CHANGED
    if _differ(known.opaque_etag, seen.opaque_etag):
        return Verdict.CHECK_HEAD if known.strong_date and known.modified == seen.modified else Verdict.CHANGED
    if known.strong_etag and seen.strong_etag:
        return Verdict.CHECK_HEAD if known.strong_date and _differ(known.modified, seen.modified) else Verdict.SAME
    # Without a date to compare with, a file that was modified after the download began is still another one.
    if _differ(known.modified, seen.modified) or (not known.modified and 0 < known.date < seen.modified):
        is_fresh = not (known.strong_date or seen.strong_date)
        # A script that labels its local time as GMT sends dates that seem hours old.
        may_be_local_time = _have_one_age(known, seen) and seen.date - seen.modified < MAX_ZONE_LAG_MS + FRESH_MS
        return Verdict.CHECK_DATE if is_fresh or may_be_local_time else Verdict.CHANGED
    return Verdict.SAME


def without_differences(known: Version, seen: Version) -> Version:
    """Return `known` without the validator that differs although the file is the same; see `Verdict.CHECK_HEAD`."""
    if _differ(known.opaque_etag, seen.opaque_etag):
        return replace(known, etag="", is_unsteady=True)
    return replace(known, last_modified="", is_unsteady=True) if _differ(known.modified, seen.modified) else known


def with_new_validators(known: Version, seen: Version) -> Version:
    """Return `known` with the validators that it has lacked so far: a cache may send them only once it has the file."""
    if known.is_unsteady:
        return known
    dated = known if known.last_modified or not seen.last_modified else seen
    return replace(known, etag=known.etag or seen.etag, last_modified=dated.last_modified, date=dated.date)


def is_clock(known: Version, answers: Sequence[Version]) -> bool:
    """Return whether the modification date keeps step with the server's time in successive answers, a second or more apart."""
    has_moved = all(a.modified < b.modified and compare(known, b) is Verdict.CHECK_DATE for a, b in pairwise(answers))
    return has_moved and _have_one_age(*(one for one in (known, *answers) if one.modified))


def _have_one_age(*versions: Version) -> bool:
    ages = [one.date - one.modified for one in versions]
    return max(ages) - min(ages) <= 1000  # both are rounded to seconds


def lacks_validators(known: Version, seen: Version) -> bool:
    """Return whether a response has none of the kinds of validators that an earlier one had."""
    return bool(known.etag or known.modified) and not ((known.etag and seen.etag) or (known.modified and seen.modified))


def share_validator(one: Version, other: Version) -> bool:
    """Return whether both have the same ETag or the same date."""
    return any(a and a == b for a, b in ((one.opaque_etag, other.opaque_etag), (one.modified, other.modified)))


def _differ(one: object, other: object) -> bool:
    return bool(one and other and one != other)


def match(one: str, other: str) -> bool:
    """Return whether two validators confirm that two files of the same size are the same. ETags decide if both have one."""
    (etag, date), (other_etag, other_date) = _parts(one), _parts(other)
    return etag == other_etag if etag and other_etag else bool(date) and date == other_date


def _parts(text: str) -> tuple[str, str]:
    found = _PARTS.fullmatch(text)
    return (found[1] or "", found[2] or "") if found else (text, "")
