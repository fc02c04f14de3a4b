"""Read the XML of S3 and WebDAV piece by piece, with bounded memory."""

import re
from collections.abc import AsyncIterator
from xml.parsers import expat

from ariacluster.domain.errors import ListingFailed
from ariacluster.xml_chunks import MAX_TAG_BYTES, disable_deferral
from ariacluster_node.system.concurrency import in_turns

CHUNK_BYTES = 16 * 1024
MAX_DEPTH = 32
MAX_TEXT_CHARS = 65_536

MAX_RECORD_CHARS = 1_000_000
"""The most characters in the element names and texts of one record, which describes one file."""

MAX_NAMES = 10_000
"""The most distinct names of elements and attributes in a document, because the parser keeps each in memory."""


def has_root(head: bytes, name: str) -> bool:
    """Return whether the first element of a document has this name, in any namespace."""
    found = re.search(rb"<(?:[\w.-]++:)?(\w++)", head[:1024])
    return found is not None and found[1].decode() == name


def to_size(text: str) -> int | None:
    """Return the size in bytes that the text of an element gives; None if it is not a number."""
    return int(text) if re.fullmatch(r"[0-9]{1,18}", text.strip()) else None


async def read_records(body: bytes, root: str) -> AsyncIterator[tuple[str, dict[str, str]]]:
    """Yield the name of each child of the root element, with the texts inside it by their path: `{"propstat/status": …}`.

    Namespaces are left out. Raises `ListingFailed` unless the document is whole, has this `root`, and has no DTD.
    """
    reader, names = _Reader(), dict[str, str]()
    parser = expat.ParserCreate(intern=names)
    disable_deferral(parser)
    parser.buffer_text = True
    parser.StartElementHandler, parser.EndElementHandler = reader.start, reader.end
    parser.CharacterDataHandler = reader.text
    parser.StartDoctypeDeclHandler = lambda *_: _require(False)
    _require(has_root(body, root))
    async for start in in_turns(range(0, len(body), CHUNK_BYTES)):
        _require(start - parser.CurrentByteIndex <= MAX_TAG_BYTES and len(names) <= MAX_NAMES)
        try:
            parser.Parse(body[start : start + CHUNK_BYTES], start + CHUNK_BYTES >= len(body))
        except expat.ExpatError, LookupError, ValueError:
            raise ListingFailed("listing.malformed") from None
        for record in reader.records:
            yield record
        reader.records.clear()


def _require(condition: bool) -> None:
    if not condition:
        raise ListingFailed("listing.malformed")


class _Reader:
    def __init__(self) -> None:
        self.records: list[tuple[str, dict[str, str]]] = []
        self._path: list[str] = []
        self._fields: dict[str, str] = {}
        self._text = ""
        self._record_chars = 0

    def start(self, name: str, _attributes: object) -> None:
        self._path.append(name.rpartition(":")[2][:100])
        self._text = ""
        _require(len(self._path) <= MAX_DEPTH and len(self._fields) <= MAX_NAMES)

    def text(self, text: str) -> None:
        self._text += text
        _require(len(self._text) <= MAX_TEXT_CHARS)

    def end(self, _name: str) -> None:
        key = "/".join(self._path[2:])
        self._record_chars += len(key) + len(self._text)
        _require(self._record_chars <= MAX_RECORD_CHARS)
        self._fields[key], self._text = self._fields.get(key) or self._text, ""
        name = self._path.pop()
        if len(self._path) == 1:
            self.records.append((name, self._fields))
            self._fields, self._record_chars = {}, 0
