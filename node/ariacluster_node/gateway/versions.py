"""Decide whether two responses belong to the same version of a file. Section numbers refer to RFC 9110."""

import hashlib
import re
import zlib
from collections.abc import Mapping, Sequence
from enum import Enum
from itertools import pairwise
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ariacluster_node.gateway.response_headers import encoding_of, media_type_of, parse_date, server_time

MAX_ETAG_CHARS = 200
"""The longest ETag that is stored as it is. A longer ETag is replaced by its CRC, and counts as weak."""

FRESH_MS = 60_000
"""The age below which a modification date doesn't identify a version: scripts send the current time, and a file may change
twice in a second (section 8.8.2.2)."""

MAX_ZONE_LAG_MS = 12 * 3_600_000
"""The furthest that any time zone is behind GMT."""

_STRONG = re.compile(r'"[\x21\x23-\x7e]*"')
_PARTS = re.compile(r'(?:etag:("[^"]*"))? ?(?:date:(.*))?')


class Version(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The version of a file, as a response describes it. Unknown fields are empty or 0."""

    size: int = 0
    """The size of the whole file in bytes."""
    etag: str = ""
    last_modified: str = ""
    date: int = 0
    """The server's time when it sent the response, in ms since the epoch."""
    head: str = ""
    """A hash of the file's first bytes."""
    media_type: str = ""
    encoding: str = ""
    checksum: str = ""
    """The checksum that a server has announced for the file, as `KIND=DIGEST`."""
    links: str = ""
    """A hash of the links that the task had when this version was recorded."""
    server: str = ""
    """The host of the link that has sent this version."""
    is_unsteady: bool = False
    """Whether the ETag or the date was dropped, because the server sends different ones for the same file."""
    in_metalink: bool = False
    """Whether a Metalink listed the file when this version was recorded."""
    has_checksum: bool = False
    """Whether the file had a checksum when this version was recorded."""
    generation: str = ""
    """A random name of the partial file, which is new whenever that starts over. It is the same for all its mirrors."""
    content_id: str = ""
    """A name of the file's bytes for its readers, from `content_id_of`. It stays the same within a generation."""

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
        """The ETag if it is strong and well-formed (section 8.8.3); else empty."""
        return self.etag if _STRONG.fullmatch(self.etag) else ""

    @property
    def strong_date(self) -> str:
        """The `Last-Modified` header; empty if that date is too recent to identify the version."""
        return self.last_modified if self.modified <= self.date - FRESH_MS else ""

    @property
    def validator(self) -> str:
        """The strong ETag and date as they are stored with a task: `etag:"abc" date:Wed, 21 Oct …`. Either may be missing."""
        etag, date = self.strong_etag, self.strong_date
        return " ".join(part for part in (etag and f"etag:{etag}", date and f"date:{date}") if part)


Versions = dict[str, Version]
"""The versions of one file, by the hash of a mirror's link (`key_of`). Each mirror has its own validators."""


class Verdict(Enum):
    """Whether a response has the same version of a file as an earlier one, or which further check can tell."""

    SAME = "same"
    CHANGED = "changed"
    CHECK_HEAD = "check head"
    """The file is the same if its first bytes are. The machines of one site often have their own ETags or dates."""
    CHECK_DATE = "check date"
    """The file is the same if its date keeps moving in further responses, which means that a script sends the current time."""


class Case(Enum):
    """How a response relates to the bytes that aria2 has of a file. The first case that applies counts; see `judge`."""

    UNKNOWN_BYTES = "unknown bytes"
    """aria2 has bytes whose version is not recorded, and no checksum will verify the file."""
    FIRST_RESPONSE = "first response"
    """No version is recorded yet, so there is nothing to compare the response with."""
    KNOWN_SOURCE = "known source"
    """The mirror has answered before, or it sends the same ETag or date as another mirror that has."""
    CHECKSUM = "checksum"
    """The validators can't be compared, but the finished file will be verified with its checksum."""
    NEW_LINKS = "new links"
    """The user has changed the task's links, and so claims that the new ones have the same file."""
    FURTHER_MIRROR = "further mirror"
    """Another of the task's links answers for the first time, and has validators of its own."""


class FileState(NamedTuple):
    """A download's knowledge about one of its files, at the moment when a response for that file arrives."""

    versions: Versions
    """The versions of the bytes that aria2 has."""
    links: str
    """A hash of the links that the task has now."""
    is_resumed: bool = False
    """Whether a partial file was on the disk when this attempt began."""
    in_metalink: bool = False
    has_checksum: bool = False
    is_in_doubt: bool = False
    """Whether a server may have replaced the file already, so that only the checksum can tell."""


class Judgment(NamedTuple):
    """The result of comparing a response with the bytes that aria2 has."""

    case: Case
    known: Version
    """The facts about aria2's bytes that the response was compared with."""
    verdict: Verdict


def judge(file: FileState, mirror_key: str, server: str, seen: Version) -> Judgment:
    """Decide whether a response with the version `seen` may be combined with the bytes that aria2 has of a file.

    `mirror_key` is the hash of the link that has answered, and `server` is its host.

        case            | the known version that `seen` is compared with           | verdict
        UNKNOWN_BYTES   | none                                                     | CHANGED
        FIRST_RESPONSE  | none                                                     | SAME
        KNOWN_SOURCE    | that mirror's, if `seen` lacks its kinds of validators   | CHANGED
        KNOWN_SOURCE    | that mirror's                                            | as `compare`
        CHECKSUM        | size and first bytes                                     | as `compare`
        NEW_LINKS       | size and first bytes; for the same server also the date  | as `compare`
        FURTHER_MIRROR  | size, first bytes, and the time when the download began  | as `compare`

    A further mirror must pass `is_confirmed`, too.
    """
    if not (file.has_checksum or _describes_all_bytes(file)):
        return Judgment(Case.UNKNOWN_BYTES, Version(), Verdict.CHANGED)
    if not file.versions:
        return Judgment(Case.FIRST_RESPONSE, Version(), Verdict.SAME)
    with_same_validator = (version for version in file.versions.values() if _share_validator(version, seen))
    of_source = file.versions.get(mirror_key) or next(with_same_validator, None)
    if of_source and not file.is_in_doubt:
        if lacks_validators(of_source, seen):
            # A response that lacks its source's earlier ETag and date counts as changed, because nothing shows that it
            # is the same file.
            return Judgment(Case.KNOWN_SOURCE, of_source, Verdict.CHANGED)
        return _compared(Case.KNOWN_SOURCE, of_source, seen)
    first = of_source or min(file.versions.values(), key=lambda version: version.date)
    if file.has_checksum:
        return judge_with_checksum(first, seen)
    known = Version(size=first.size, head=first.head, checksum=first.checksum)
    if all(version.links != file.links for version in file.versions.values()):
        # By changing the links, the user claims that the new ones have the same file. Their date is compared only if
        # they lead to the same server as before.
        if first.server == server and first.strong_date:
            known = replace(known, last_modified=first.strong_date, date=first.date)
        return _compared(Case.NEW_LINKS, known, seen)
    return _compared(Case.FURTHER_MIRROR, replace(known, date=first.date), seen)


def judge_with_checksum(known: Version, seen: Version) -> Judgment:
    """Compare only the size and the first bytes, for a file whose checksum will be verified."""
    return _compared(Case.CHECKSUM, Version(size=known.size, head=known.head), seen)


def _compared(case: Case, known: Version, seen: Version) -> Judgment:
    verdict = compare(known, seen)
    # If the file's first bytes were never recorded, they can't be compared, so the file counts as changed.
    if verdict is Verdict.CHECK_HEAD and not known.head:
        verdict = Verdict.CHANGED
    return Judgment(case, known, verdict)


def _describes_all_bytes(file: FileState) -> bool:
    """Return whether the recorded versions describe all bytes that aria2 has of a file.

    They don't if the file had a checksum earlier, because bytes of any version were accepted then. Nor do they if the link has
    started or stopped leading to a Metalink, because it may have another file now.
    """
    if not file.versions:
        return not file.is_resumed
    return all(
        version.in_metalink == file.in_metalink and not version.has_checksum for version in file.versions.values()
    )


def version_to_record(recorded: Version | None, known: Version, seen: Version) -> Version:
    """Return the version to record for a mirror whose response `seen` has been accepted.

    That is the version already `recorded` for the mirror, or else `seen`. `known` fills in what is missing.
    """
    kept = recorded or replace(seen, size=seen.size or known.size)
    head = kept.head or seen.head or known.head
    return replace(kept, head=head, checksum=known.checksum or kept.checksum or seen.checksum)


def content_id_of(first: Version) -> str:
    """Return the name for the bytes of a generation that begins with a response of this version.

    A download that only starts over, for example on another node, keeps the name if its server shows that the file is the
    same. One with a checksum doesn't, because it also starts over when its bytes were wrong.
    """
    if first.has_checksum or first.checksum or not (first.validator and first.size):
        return first.generation
    return hashlib.blake2b(f"{first.validator} {first.size} {first.head}".encode(), digest_size=8).hexdigest()


def has_same_head(known: Version, with_head: Version) -> bool:
    """Return whether a response with the file's first bytes shows that the file is the same, after `Verdict.CHECK_HEAD`."""
    return bool(with_head.head) and compare(known, with_head) is not Verdict.CHANGED


def mirrors_that_can_confirm(versions: Versions) -> set[str]:
    """Return the keys of the mirrors that have sent an ETag or a date, and so can show that their file is still the same."""
    return {key for key, version in versions.items() if version.etag or version.modified}


def is_confirmed(seen: Version, whole: Version, known_head: str) -> bool:
    """Return whether a further mirror has the file: it begins with the known first bytes, and has not changed meanwhile.

    `seen` is the version of the mirror's first response, and `whole` that of a later response for the whole file.
    """
    return compare(replace(seen, head=known_head), whole) is not Verdict.CHANGED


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
    is_same_kind = known.checksum.partition("=")[0] == seen.checksum.partition("=")[0]
    if is_same_kind and known.checksum != seen.checksum:
        return Verdict.CHANGED
    if _differ(known.opaque_etag, seen.opaque_etag):
        return Verdict.CHECK_HEAD if known.strong_date and known.modified == seen.modified else Verdict.CHANGED
    if known.strong_etag and seen.strong_etag:
        return Verdict.CHECK_HEAD if known.strong_date and _differ(known.modified, seen.modified) else Verdict.SAME
    # If the earlier response had no modification date, one that lies after that response still shows that the file has changed.
    is_modified_since = not known.modified and 0 < known.date < seen.modified
    if is_modified_since or _differ(known.modified, seen.modified):
        is_fresh = not (known.strong_date or seen.strong_date)
        # A script that labels its local time as GMT sends dates that seem hours old.
        may_be_local_time = _have_same_age(known, seen) and seen.date - seen.modified < MAX_ZONE_LAG_MS + FRESH_MS
        return Verdict.CHECK_DATE if is_fresh or may_be_local_time else Verdict.CHANGED
    return Verdict.SAME


def without_differences(known: Version, seen: Version) -> Version:
    """Return `known` without the ETag or date in which `seen` differs.

    This is for a file whose first bytes have shown that it is the same, so that this validator is useless.
    """
    if _differ(known.opaque_etag, seen.opaque_etag):
        return replace(known, etag="", is_unsteady=True)
    return replace(known, last_modified="", is_unsteady=True) if _differ(known.modified, seen.modified) else known


def with_new_validators(known: Version, seen: Version) -> Version:
    """Return `known`, with the ETag and date of `seen` if it has none yet.

    A cache may send these headers only once it has stored the file.
    """
    if known.is_unsteady:
        return known
    dated = known if known.last_modified or not seen.last_modified else seen
    return replace(known, etag=known.etag or seen.etag, last_modified=dated.last_modified, date=dated.date)


def is_clock(known: Version, answers: Sequence[Version]) -> bool:
    """Return whether the server sends its current time as the file's modification date.

    `answers` are the versions of successive responses, which are a second or more apart.
    """
    has_moved = all(
        earlier.modified < later.modified and compare(known, later) is Verdict.CHECK_DATE
        for earlier, later in pairwise(answers)
    )
    return has_moved and _have_same_age(*(version for version in (known, *answers) if version.modified))


def _have_same_age(*versions: Version) -> bool:
    """Return whether the modification date lies equally far before the server's time in all these responses."""
    ages = [version.date - version.modified for version in versions]
    return max(ages) - min(ages) <= 1000  # HTTP dates are rounded to seconds.


def lacks_validators(known: Version, seen: Version) -> bool:
    """Return whether a response has none of the kinds of validators that an earlier one had."""
    both_have_etag = known.etag and seen.etag
    both_have_date = known.modified and seen.modified
    return bool(known.etag or known.modified) and not (both_have_etag or both_have_date)


def _share_validator(first: Version, second: Version) -> bool:
    """Return whether both versions have the same ETag or the same modification date."""
    if first.opaque_etag and first.opaque_etag == second.opaque_etag:
        return True
    return bool(first.modified) and first.modified == second.modified


def _differ(first: object, second: object) -> bool:
    """Return whether both values are known (not empty or 0), and are different."""
    return bool(first and second and first != second)


def match(first: str, second: str) -> bool:
    """Return whether two values of `Version.validator` prove that two files of the same size are the same.

    The ETags decide if both have one, and otherwise the dates.
    """
    first_etag, first_date = _etag_and_date(first)
    second_etag, second_date = _etag_and_date(second)
    if first_etag and second_etag:
        return first_etag == second_etag
    return bool(first_date) and first_date == second_date


def _etag_and_date(validator: str) -> tuple[str, str]:
    found = _PARTS.fullmatch(validator)
    return (found[1] or "", found[2] or "") if found else (validator, "")
