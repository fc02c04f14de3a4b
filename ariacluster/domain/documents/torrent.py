"""Read torrent files (BEP 3) strictly and within fixed limits, because they come from untrusted sources.

The largest accepted torrent takes a tenth of a second: call this in a thread.
"""

import hashlib
import re
from collections.abc import Callable, Sequence
from itertools import count
from typing import NamedTuple
from urllib.parse import quote

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import numbered
from ariacluster.messages import message

type Value = "int | bytes | list[Value] | dict[bytes, Value] | None"

MAX_DEPTH = 48
"""The deepest nesting of lists and dictionaries.

A torrent needs five levels, and a hybrid one more for each folder in a path.
"""

MAX_VALUES = 500_000
"""The most bencoded values in one torrent; each of 100,000 files needs four.

More would need many times the document's size in memory.
"""

MAX_DIGITS = 19
"""The most digits of a bencoded number: enough for 63 bits."""

SHA1_BYTES = 20

MAX_PATH_CHARS = 4_096
"""The longest name of a torrent, and the longest path in it (PATH_MAX)."""

MAX_PIECE_BYTES = 2**31 - 1
"""The longest piece that a torrent may have, because aria2 keeps only 32 bits of the length.

aria2 would take 2**32 + 1 for pieces of one byte, and needs 12 bytes of memory for each piece.
"""

MAX_FOLDERS = 50_000
"""The most folders in a torrent. aria2 creates all of them at once, and does nothing else meanwhile."""

MAX_EXPANDED_CHARS = 128_000_000
"""The most memory, in characters, for the paths and links that aria2 makes of a torrent.

It is enough for 100,000 files with five web seeds.
"""

_STRING_BYTES = 64
"""Memory that aria2 needs for a path or link besides its text."""

MAX_TRACKERS = 100
"""The most tiers of trackers that are read here. aria2 reads them all, but no user looks at more."""

_PEERS = b"x.pe"
"""The key under which a torrent stores the peers of its magnet link.

There is no standard key, so it has the name of the link's field (BEP 9).
"""

_FLOAT = re.compile(rb"i[0-9]+\.[0-9E+-]+e")

_CONTROL = re.compile(r"[\x00-\x1f\x7f]")

_BINARY = re.compile(r"[\x00-\x07\x0b\x0e-\x1f\x7f]")
"""The control characters that aria2 escapes. It refuses the others: backspace, tab, form feed and line breaks."""

_PADDING_PATH = re.compile(r"^\.(?:pad|____padding_file)/[0-9]+$|(?:^|/)_____padding_file_")
"""Matches the paths of the padding files of libtorrent and BitComet, which may lack the attribute of BEP 47."""


class TorrentFile(NamedTuple):
    """One file of a torrent."""

    path: str
    """The path relative to the torrent's folder."""
    length: int
    padding: bool = False
    """Whether the file has no content of its own, and is not wanted: it aligns the next one with a piece, or `is_link`."""
    renamed: bool = False
    """Whether `path` differs from the one that aria2 would choose."""
    is_link: bool = False
    """Whether the file stands for a symbolic link (BEP 47). None is ever created, because it could lead anywhere."""


class Torrent(NamedTuple):
    """The contents of a torrent file."""

    name: str
    info_hash: str
    """The info hash as 40 hex digits."""
    size: int
    """The bytes of all files, without padding."""
    files: tuple[TorrentFile, ...]
    single: bool
    """Whether the torrent is one file called `name`. Otherwise, its files are in a folder of that name."""
    piece_length: int
    pieces: bytes = b""
    """The SHA-1 digests of all pieces, concatenated."""
    created: int = 0
    comment: str = ""
    trackers: tuple[tuple[str, ...], ...] = ()
    """The URLs of the trackers, in tiers (BEP 12)."""
    web_seeds: tuple[str, ...] = ()
    peers: tuple[str, ...] | None = None
    """The peers that the torrent's magnet link names, as `host:port`; None if it was not made from a magnet link."""
    is_private: bool = False
    """Whether peers may come only from the torrent's own trackers (BEP 27). aria2 then uses neither DHT, PEX nor LPD."""


def read_torrent(data: bytes) -> Torrent:
    """Parse a torrent. Raise `InvalidInput`, with the reason, for anything that aria2 could not download safely."""
    reader = Bencode(data)
    top = reader.read()
    info = top.get(b"info") if isinstance(top, dict) else None
    if not isinstance(top, dict) or not isinstance(info, dict):
        raise _invalid("torrent.no_info")
    if b"pieces" not in info and (b"meta version" in info or b"piece layers" in top):
        raise _invalid("torrent.version")
    name, renamed = _path([info.get(b"name.utf-8", info.get(b"name"))], "torrent.field_name", is_name=True)
    files, single = _files(info, name, renamed=renamed)
    web_seeds = _urls(top.get(b"url-list"))
    if _expanded_chars(name, files, web_seeds) > MAX_EXPANDED_CHARS:
        raise _invalid("torrent.expanded")
    files = _keep_apart(files)
    size = sum(file.length for file in files)
    piece_length, pieces = info.get(b"piece length"), info.get(b"pieces")
    if not isinstance(piece_length, int) or not 0 < piece_length <= MAX_PIECE_BYTES:
        raise _invalid("torrent.piece_length")
    piece_count = (size + piece_length - 1) // piece_length
    if not isinstance(pieces, bytes) or len(pieces) != piece_count * SHA1_BYTES:
        raise _invalid("torrent.pieces")
    created, comment = top.get(b"creation date"), top.get(b"comment")
    return Torrent(
        name=name,
        info_hash=hashlib.sha1(data[reader.spans[b"info"]], usedforsecurity=False).hexdigest(),
        size=sum(file.length for file in files if not file.padding),
        files=files,
        single=single,
        piece_length=piece_length,
        pieces=pieces,
        created=created if isinstance(created, int) and created > 0 else 0,
        comment=comment.decode(errors="replace")[:1000] if isinstance(comment, bytes) else "",
        trackers=_trackers(top),
        web_seeds=web_seeds,
        peers=_urls(top[_PEERS]) if _PEERS in top else None,
        is_private=info.get(b"private") == 1,
    )


def _expanded_chars(name: str, files: tuple[TorrentFile, ...], web_seeds: tuple[str, ...]) -> int:
    """Return the memory that aria2 needs for the full paths and links of a torrent's files.

    Each file repeats the torrent's name and every web seed, so the result can be quadratic in the size of the torrent.
    """
    paths = sum(_STRING_BYTES + len(name) + len(file.path) for file in files)
    return paths * (1 + len(web_seeds)) + len(files) * sum(map(len, web_seeds))


def _keep_apart(files: tuple[TorrentFile, ...]) -> tuple[TorrentFile, ...]:
    """Add a number to each file whose path is taken by a folder or an earlier file. Only padding files may share a path."""
    # Each folder gets a number, and is looked up by its parent's number and its own name.
    folders: dict[tuple[int, str], int] = {}
    parents: dict[str, int] = {}
    for folder in {file.path.rpartition("/")[0] for file in files}:
        parent = -1
        for name in filter(None, folder.split("/")):
            parent = folders.setdefault((parent, name), len(folders))
        parents[folder] = parent
        if len(folders) > MAX_FOLDERS:
            raise _invalid(message("torrent.many_folders", most=MAX_FOLDERS))
    # The keys of `is_padding` are all names that are taken. Each value says whether a padding file has taken the name.
    is_padding = dict.fromkeys(folders, False)
    numbers = count(1)  # One counter numbers all colliding names, so that no number is tried twice.

    def claim(file: TorrentFile) -> TorrentFile:
        folder, slash, wanted = file.path.rpartition("/")
        name = wanted
        # aria2 strips the spaces at the end of a path that it is given.
        while (key := (parents[folder], name.rstrip(" "))) in is_padding and not (file.padding and is_padding[key]):
            name = numbered(wanted, next(numbers))
        is_padding[key] = file.padding
        return file if name == wanted else file._replace(path=folder + slash + name, renamed=True)

    return tuple(map(claim, files))


def _urls(value: Value) -> tuple[str, ...]:
    urls = value if isinstance(value, list) else [value]
    return tuple(url.decode(errors="replace") for url in urls if isinstance(url, bytes))


def _trackers(top: dict[bytes, Value]) -> tuple[tuple[str, ...], ...]:
    listed = top.get(b"announce-list")
    tiers = listed if isinstance(listed, list) and listed else [[top.get(b"announce")]]
    found = (_urls(tier) for tier in tiers[:MAX_TRACKERS] if isinstance(tier, list))
    return tuple(tier for tier in found if tier)


def with_links(data: bytes, change: Callable[[str], str], first_tracker: str = "") -> bytes:
    """Return the torrent with `change` applied to each link to a tracker or web seed. Its info hash stays the same.

    `first_tracker` is added as a new first tier. Raises `InvalidInput`.
    """

    def changed(value: Value) -> bytes:
        if isinstance(value, list):
            return b"l%be" % b"".join(map(changed, value))
        return _encode_string(
            change(value.decode(errors="replace").strip()).encode() if isinstance(value, bytes) else b""
        )

    reader = Bencode(data)
    if not isinstance(top := reader.read(), dict):
        raise _invalid("torrent.no_info")
    links = {key: changed(top[key]) for key in (b"announce", b"announce-list", b"url-list") if key in top}
    if b"announce" in links and top.get(b"announce-list") == []:
        # aria2 ignores `announce` if there is a list, even an empty one.
        links[b"announce-list"] = b"ll%bee" % links[b"announce"]
    if first_tracker:
        tiers = links[b"announce-list"][1:-1] if isinstance(top.get(b"announce-list"), list) else b""
        links[b"announce-list"] = b"l%b%be" % (_encode_list([first_tracker]), tiers)
    return _encode_dictionary({key: data[span] for key, span in reader.spans.items()} | links)


def with_sources(
    data: bytes, trackers: Sequence[str], web_seeds: Sequence[str] = (), peers: Sequence[str] | None = None
) -> bytes:
    """Return a torrent that has only the `info` of this one, and these sources. Raises `InvalidInput`."""
    reader = Bencode(data)
    reader.read()
    values = {key: data[span] for key, span in reader.spans.items() if key == b"info"}
    if trackers:
        values[b"announce-list"] = b"l%be" % b"".join(_encode_list([url]) for url in trackers)
    if web_seeds:
        values[b"url-list"] = _encode_list(web_seeds)
    if peers is not None:
        values[_PEERS] = _encode_list(peers)
    return _encode_dictionary(values)


def add_web_seeds(data: bytes, urls: list[str]) -> bytes:
    """Return the torrent with more web seeds (BEP 19). Its info hash stays the same. Raises `InvalidInput`."""
    reader = Bencode(data)
    reader.read()
    values = {key: data[span] for key, span in reader.spans.items()}
    known = values.get(b"url-list", b"le")
    added = b"".join(_encode_string(url.encode()) for url in urls)
    values[b"url-list"] = b"l%b%be" % (known[1:-1] if known.startswith(b"l") else known, added)
    return _encode_dictionary(values)


def _encode_dictionary(values: dict[bytes, bytes]) -> bytes:
    """Return a bencoded dictionary of values that are already bencoded."""
    return b"d%be" % b"".join(_encode_string(key) + value for key, value in sorted(values.items()))


def _encode_list(texts: Sequence[str]) -> bytes:
    return b"l%be" % b"".join(_encode_string(text.encode()) for text in texts)


def _encode_string(text: bytes) -> bytes:
    return b"%d:%b" % (len(text), text)


def _files(info: dict[bytes, Value], name: str, *, renamed: bool) -> tuple[tuple[TorrentFile, ...], bool]:
    """Return the files in a torrent's `info`, and whether it is a single-file torrent."""
    listed = info.get(b"files")
    if listed is None:
        is_link = _is_link(info)
        return (TorrentFile(name, _length(info.get(b"length")), is_link, renamed, is_link),), True
    if not isinstance(listed, list) or not listed:
        raise _invalid("torrent.file_list")
    files = []
    for entry in listed:
        if not isinstance(entry, dict):
            raise _invalid("torrent.file_entry")
        parts = entry.get(b"path.utf-8", entry.get(b"path"))
        if not isinstance(parts, list) or not parts:
            raise _invalid("torrent.no_path")
        path, is_cleaned = _path(parts, "torrent.field_path")
        is_link = _is_link(entry)
        padding = is_link or _has_attribute(entry, b"p") or bool(_PADDING_PATH.search(path))
        files.append(TorrentFile(path, _length(entry.get(b"length")), padding, renamed or is_cleaned, is_link))
    return tuple(files), False


def _has_attribute(entry: dict[bytes, Value], letter: bytes) -> bool:
    attributes = entry.get(b"attr")
    return isinstance(attributes, bytes) and letter in attributes


def _is_link(entry: dict[bytes, Value]) -> bool:
    """Return whether the entry is a symbolic link. One that has bytes in the torrent's pieces is still a file."""
    return _has_attribute(entry, b"l") and entry.get(b"length") == 0


def _length(value: Value) -> int:
    if not isinstance(value, int) or value < 0:
        raise _invalid("torrent.length")
    return value


def _path(values: list[Value], field: str, *, is_name: bool = False) -> tuple[str, bool]:
    """Join the parts of a torrent's path into one that stays in its folder, and tell whether that differs from aria2's.

    As in aria2, a slash in a part separates folders, and empty parts are ignored. As in libtorrent, a control character becomes
    `_`. Paths that aria2 refuses can't be repaired, because they are part of the info hash.
    """
    parts = [_decode(value) for value in values if isinstance(value, bytes)]
    path = "/".join(parts)
    if len(path) > MAX_PATH_CHARS:
        raise _invalid(message("torrent.long_path", field=field, most=MAX_PATH_CHARS))
    in_aria2 = "/".join(quote(part, safe="") if _BINARY.search(part) else part for part in parts)
    names = in_aria2.split("/")
    # Only the torrent's name can be absolute, because the paths of its files are appended to that name.
    is_absolute = is_name and not names[0]
    if len(parts) < len(values) or is_absolute or not names[-1] or "." in names or ".." in names:
        raise _invalid(message("torrent.outside", field=field, path=repr(path[:200])))
    if _CONTROL.search(in_aria2):
        raise _invalid(message("torrent.control_character", field=field, path=repr(path)))
    cleaned = "/".join(name for name in _CONTROL.sub("_", path).split("/") if name not in ("", ".", ".."))
    return cleaned, cleaned != in_aria2


def _decode(part: bytes) -> str:
    """Decode a name as UTF-8. A name in another encoding is percent-encoded as in aria2, which keeps such names apart."""
    try:
        return part.decode()
    except UnicodeDecodeError:
        return quote(part, safe="")


def _invalid(reason: str) -> InvalidInput:
    return InvalidInput("torrent.invalid", reason=reason, field="torrent")


class Bencode:
    """The parser of one bencoded document (BEP 3)."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0
        self._left = MAX_VALUES
        self.spans: dict[bytes, slice] = {}
        """The position of the value of each top-level key. The info hash must be computed from the original bytes."""

    def read(self) -> Value:
        """Parse and return the document. Raises `InvalidInput`.

        Data after its end is ignored, as in aria2, because editors and web servers append line breaks.
        """
        return self._value(0)

    def _value(self, depth: int) -> Value:
        self._left -= 1
        if self._left < 0 or depth > MAX_DEPTH:
            raise self._damaged("torrent.nested")
        match self._data[self._at : self._at + 1]:
            case b"i" if depth == 1 and (found := _FLOAT.match(self._data, self._at)):
                self._at = found.end()  # Some programs write the creation date as a float. It is skipped, as in aria2.
                return 0
            case b"i":
                return self._number(self._at + 1, b"e")
            case b"l":
                self._at += 1
                items = []
                while not self._skip_end():
                    items.append(self._value(depth + 1))
                return items
            case b"d":
                return self._dictionary(depth)
            case _:
                return self._string()

    def _dictionary(self, depth: int) -> dict[bytes, Value]:
        self._at += 1
        found: dict[bytes, Value] = {}
        while not self._skip_end():
            key = self._string()
            if key in found and (depth or key == b"info"):  # Inside `info`, a duplicate key would crash aria2.
                raise self._damaged("torrent.duplicate_key")
            begin = self._at
            found[key] = self._value(depth + 1)
            if depth == 0:
                self.spans[key] = slice(begin, self._at)
        return found

    def _skip_end(self) -> bool:
        """Return whether a list or dictionary ends here, and if so, move past its `e`."""
        if self._data[self._at : self._at + 1] != b"e":
            return False
        self._at += 1
        return True

    def _string(self) -> bytes:
        length = self._number(self._at, b":")
        end = self._at + length
        if length < 0 or end > len(self._data):
            raise self._damaged("torrent.truncated")
        text = self._data[self._at : end]
        self._at = end
        return text

    def _number(self, begin: int, until: bytes) -> int:
        """Parse the digits from `begin` up to the character `until`."""
        end = self._data.find(until, begin, begin + MAX_DIGITS + 2)
        digits = self._data[begin:end] if end > 0 else b""
        if not digits.removeprefix(b"-").isdigit():
            raise self._damaged("torrent.bencode")
        self._at = end + 1
        return int(digits)

    def _damaged(self, reason: str) -> InvalidInput:
        return _invalid(message("torrent.position", reason=reason, position=self._at))
