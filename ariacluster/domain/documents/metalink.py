"""Read Metalink documents (RFC 5854, and version 3) within fixed limits, because they come from untrusted sources.

The document is parsed as a stream; nothing external is loaded. The largest accepted document takes a few
tenths of a second: call this in a thread.
"""

__lazy_modules__ = ["xml.etree"]  # Few nodes ever write a Metalink.

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple, NoReturn
from urllib.parse import urljoin
from xml.etree import ElementTree
from xml.parsers import expat

from ariacluster.domain.checksums import DIGESTS
from ariacluster.domain.documents.torrent import MAX_PATH_CHARS
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.domain.url_parser import SCHEMES
from ariacluster.messages import message
from ariacluster.xml_chunks import parse_in_chunks

V4 = "urn:ietf:params:xml:ns:metalink"
V3 = "http://www.metalinker.org/"

MAX_DEPTH = 16
MAX_ELEMENTS = 200_000
MAX_ATTRIBUTES = 3 * MAX_ELEMENTS
MAX_FILES = 10_000
MAX_TEXT = 8_192
"""The characters of one XML element that are read; longer text is cut. No element that matters is longer."""

MAX_EXPANSION = 4_000_000
"""The most characters that the entities and default values of a DTD may add to the document."""

MAX_DECLARATIONS = 1_000
"""The most entities and attributes that a DTD may declare. The parser compares each attribute with all earlier ones."""

MAX_NAMESPACE_CHARS = 256
"""The longest XML namespace that is accepted, because the parser copies it into every name that uses it."""

MAX_PIECES = 1_000_000
"""The most pieces of one file. aria2 needs 12 bytes for each, whether or not the document has its hash."""

ASSUMED_BYTES = 1_000_000_000
"""The file size that is assumed for the check of `MAX_PIECES` if the document gives none."""

DEFAULT_PRIORITY = 999_999
"""Priority of a link without one (RFC 5854, section 4.2.16.1)."""

_SCHEME = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*+:")


class MetalinkFile(NamedTuple):
    """One file that a Metalink describes."""

    name: str
    size: int = 0
    """The size in bytes; 0 if unknown."""
    urls: tuple[str, ...] = ()
    """The links to the file, the most preferred first."""
    checksum: str | None = None
    """The strongest checksum that aria2 supports, as `TYPE=HEX`."""
    documents: tuple[str, ...] = ()
    """The links to torrents of the same file."""
    is_signed: bool = False
    """Whether the file has a signature, which aria2 saves as `NAME.sig`."""
    filters: frozenset[tuple[str, str]] = frozenset()
    """The aria2 options that select this file, each with its value, such as `("metalink-os", "linux")`."""


class Metalink(NamedTuple):
    """The contents of a Metalink document."""

    files: tuple[MetalinkFile, ...]

    @property
    def size(self) -> int:
        """Bytes of all files whose size is known."""
        return sum(file.size for file in self.files)


def read_metalink(data: bytes) -> Metalink:
    """Parse a Metalink. Raise `InvalidInput`, with the reason, for anything that aria2 could not download safely."""
    reader, limits = _Reader(), _Limits(data)
    parser = expat.ParserCreate(namespace_separator=" ")
    parser.buffer_text = True
    parser.StartElementHandler = reader.start
    parser.EndElementHandler = reader.end
    parser.CharacterDataHandler = reader.text
    try:
        limits.check()
        parser.Parse(data, True)
    except expat.ExpatError as error:
        raise _invalid(message("metalink.xml", error=expat.ErrorString(error.code), line=error.lineno)) from None
    except LookupError, ValueError:  # The parser raises these errors if the document declares an unknown encoding.
        raise _invalid("metalink.encoding") from None
    if not reader.recognized:
        raise _invalid(message("metalink.root", root=repr(reader.root[:200]), v4=V4, v3=V3))
    if not reader.files:
        raise _invalid("metalink.empty")
    return Metalink(tuple(reader.files))


def rewrite(data: bytes, names: Sequence[str], links_for: Callable[[MetalinkFile], Mapping[str, str]]) -> bytes:
    """Return a Metalink without a DTD, in which the files have these `names` and other links.

    `links_for` gets each renamed file, and maps its old links to new ones. Raises `InvalidInput`.
    """
    files = read_metalink(data).files
    root = ElementTree.fromstring(data)
    elements = (element for element in root.iter() if element.tag in (f"{{{V3}}}file", f"{{{V4}}}file"))
    for file, name, element in zip(files, names, elements, strict=False):
        element.set("name", name)
        links = links_for(file._replace(name=name))
        for link in (*element.iterfind(".//{*}url"), *element.iterfind(".//{*}metaurl")):
            link.text = links.get((link.text or "").strip(), link.text)
            # In version 3, aria2 skips a link without the attribute `type`.
            if link.tag == f"{{{V3}}}url" and "type" not in link.attrib:
                link.set("type", (link.text or "").strip().partition(":")[0].lower())
        if file.checksum:
            # The checksum is added again in the standard form, because aria2 silently ignores a hash in another spelling or
            # place.
            space, (kind, _, digest) = element.tag.removesuffix("file"), file.checksum.partition("=")
            parent = ElementTree.SubElement(element, f"{space}verification") if V3 in space else element
            ElementTree.SubElement(parent, f"{space}hash", type=kind).text = digest
    return ElementTree.tostring(root, encoding="unicode").encode()


def without_torrents(data: bytes) -> bytes:
    """Return a Metalink that `read_metalink` has accepted, without any link that could make aria2 start a torrent."""
    root = ElementTree.fromstring(data)
    for parent in list(root.iter()):
        parent[:] = [child for child in parent if not _is_torrent(child.tag, child.attrib)]
    return ElementTree.tostring(root, encoding="unicode").encode()


def _is_torrent(tag: str, attributes: Mapping[str, str]) -> bool:
    # In version 3, a torrent is a `url` with the type `bittorrent` or `torrent`. aria2 ignores the attribute's namespace.
    types = (value.lower() for name, value in attributes.items() if name.endswith("type"))
    return tag.endswith("metaurl") or (tag.endswith("url") and any("torrent" in kind for kind in types))


def with_base_uri(data: bytes, options: Mapping[str, str], address: str = "") -> bytes:
    """Return the Metalink with its relative links made absolute.

    They are resolved against the option `metalink-base-uri`, or else against the `address` that the document has come from.
    Raises `InvalidInput`.
    """
    if not (base := options.get("metalink-base-uri") or address):
        return data
    try:
        _Limits(data).check()
        root = ElementTree.fromstring(data)
        links = (*root.iterfind(".//{*}url"), *root.iterfind(".//{*}metaurl"))
        relative = [link for link in links if (text := (link.text or "").strip()) and not _SCHEME.match(text)]
        if not relative:
            return data
        if len(relative) * len(base) > MAX_EXPANSION:
            raise _invalid("metalink.nested")
        for link in relative:
            link.text = urljoin(base, (link.text or "").strip())
        resolved = ElementTree.tostring(root, encoding="unicode").encode()
    except expat.ExpatError, ElementTree.ParseError, LookupError, ValueError, RecursionError:
        return data  # `read_metalink` will refuse the document, and give the reason.
    if len(resolved) > MAX_DOCUMENT:
        raise _invalid("metalink.nested")
    return resolved


class _Limits:
    """A first pass over a Metalink that refuses it if its XML could read a local file or expand to a huge size.

    The pass does not resolve namespaces, because the parser copies them before a handler can stop it.
    """

    def __init__(self, data: bytes) -> None:
        self.has_doctype = False
        self._data = data
        self._seen_elements = self._seen_attributes = 0
        self._references, self._elements = data.count(b"&"), data.count(b"<")
        self._declarations = self._longest_entity = self._default_chars = 0

    def check(self) -> None:
        parser = expat.ParserCreate()
        parser.StartDoctypeDeclHandler = self.doctype
        parser.EntityDeclHandler = self.entity
        parser.AttlistDeclHandler = self.attribute
        parser.SkippedEntityHandler = self.refuse
        parser.StartElementHandler = self.element
        if not parse_in_chunks(parser, self._data):
            raise _invalid("metalink.entities" if self.has_doctype else "metalink.long_tag")

    def doctype(self, *_: object) -> None:
        self.has_doctype = True

    def element(self, _name: str, attributes: dict[str, str]) -> None:
        self._seen_elements += 1
        self._seen_attributes += len(attributes)
        if self._seen_elements > MAX_ELEMENTS or self._seen_attributes > MAX_ATTRIBUTES:
            raise _invalid("metalink.nested")
        for name, value in attributes.items():
            # ElementTree writes names as `{namespace}name`, so a brace would end the namespace early.
            if name.startswith("xmlns") and (len(value) > MAX_NAMESPACE_CHARS or "}" in value):
                raise _invalid("metalink.namespace")

    def entity(self, _name: str, is_parameter: int, value: str | None, *_: object) -> None:
        if is_parameter or value is None or re.search(r"<|&(?!(?:amp|lt|gt|apos|quot);)", value):
            self.refuse()
        self._longest_entity = max(self._longest_entity, len(value))
        self._count_declaration()

    def attribute(self, _element: str, name: str, _type: str, default: str | None, _required: int) -> None:
        if default is not None:
            self._default_chars += len(name + default)
        self._count_declaration()

    def refuse(self, *_: object) -> NoReturn:
        raise _invalid("metalink.entities")

    def _count_declaration(self) -> None:
        """Count one declaration of the DTD, and refuse the document if its worst-case expansion is too large."""
        self._declarations += 1
        expansion = self._longest_entity * self._references + self._default_chars * self._elements
        if expansion > MAX_EXPANSION or self._declarations > MAX_DECLARATIONS:
            self.refuse()


class _Link(NamedTuple):
    """A link in a Metalink. Links sort by `rank`, and then by their position in the document."""

    rank: int
    position: int
    url: str


class _Reader:
    """Collects the files of a Metalink from the XML parser's events. Elements of other namespaces are ignored."""

    def __init__(self) -> None:
        self.recognized = False
        """Whether the outermost element is that of a Metalink of version 3 or 4."""
        self.root = ""
        """Namespace and name of the outermost element."""
        self.files: list[MetalinkFile] = []
        self._path: list[str] = []
        self._text: list[str] = []
        self._length = 0
        self._attributes: dict[str, str] = {}
        self._begin()

    def _begin(self) -> None:
        """Reset the values that are collected for one file."""
        self._name = ""
        self._size = 0
        self._is_signed = False
        self._filters: set[tuple[str, str]] = set()
        self._piece_lengths: list[int] = []
        self._urls: list[_Link] = []
        self._documents: list[_Link] = []
        self._digests: dict[str, str] = {}

    def start(self, name: str, attributes: dict[str, str]) -> None:
        if len(self._path) >= MAX_DEPTH:
            raise _invalid("metalink.nested")
        space, _, local = name.rpartition(" ")
        known = space in (V3, V4)
        if not self._path:
            self.root = name
            self.recognized = known and local == "metalink"
        self._path.append(local if known else "")
        self._text, self._length, self._attributes = [], 0, attributes
        if known and local == "file":
            if len(self.files) == MAX_FILES:
                raise _invalid(message("metalink.many_files", most=MAX_FILES))
            self._begin()
            self._name = _path(attributes.get("name", ""))
        elif known and local == "pieces":
            length = attributes.get("length", "").strip()
            self._piece_lengths.append(int(length) if length.isdecimal() and len(length) <= 18 else 0)

    def text(self, text: str) -> None:
        self._length += len(text)
        if self._length <= MAX_TEXT:
            self._text.append(text)

    def end(self, _name: str) -> None:
        local, text, attributes = self._path.pop(), "".join(self._text).strip(), self._attributes
        inside = self._path[-1] if self._path else ""
        self._text, self._attributes = [], {}
        if "file" not in self._path and local != "file":
            return
        match inside, local:
            case _, "file":
                self._end_file()
            case "file", "size":
                if not text.isascii() or not text.isdigit() or len(text) > 18:
                    raise _invalid(message("metalink.size", name=self._name))
                self._size = int(text)
            case "file", ("language" | "os" | "version"):
                self._filters.add((f"metalink-{local}", text))
            case ("file", "url") | ("resources", "url"):
                self._link(text, attributes)
            case "file", "metaurl" if attributes.get("mediatype") == "torrent":
                self._documents.append(_Link(_rank(attributes), len(self._documents), text))
            case (("file" | "verification"), "signature"):
                self._is_signed = bool(text and attributes.get("mediatype" if inside == "file" else "type"))
            case ("file", "hash") | ("verification", "hash"):
                kind = attributes.get("type", "").lower()
                kind = f"sha-{kind[3:]}" if kind.startswith("sha") and kind[3:].isdigit() else kind
                if DIGESTS.get(kind) == len(text) and set(text.lower()) <= set("0123456789abcdef"):
                    self._digests[kind] = text.lower()

    def _link(self, url: str, attributes: dict[str, str]) -> None:
        if self._length > MAX_TEXT or any(sign < " " for sign in url):
            raise _invalid(message("metalink.link", name=self._name))
        if attributes.get("type", "").lower() == "bittorrent":
            self._documents.append(_Link(_rank(attributes), len(self._documents), url))
        elif url.partition("://")[0].lower() in SCHEMES:
            self._urls.append(_Link(_rank(attributes), len(self._urls), url))

    def _end_file(self) -> None:
        if not self._urls and not self._documents:
            raise _invalid(message("metalink.no_link", name=self._name))
        if any(length * MAX_PIECES < (self._size or ASSUMED_BYTES) for length in self._piece_lengths):
            raise _invalid(message("metalink.pieces", name=self._name))
        kind = max(self._digests, key=lambda known: DIGESTS[known], default=None)
        self.files.append(
            MetalinkFile(
                name=self._name,
                size=self._size,
                urls=tuple(link.url for link in sorted(self._urls)),
                checksum=f"{kind}={self._digests[kind]}" if kind else None,
                documents=tuple(link.url for link in sorted(self._documents)),
                is_signed=self._is_signed,
                filters=frozenset(self._filters),
            )
        )
        self._begin()


def _rank(attributes: dict[str, str]) -> int:
    """Return the rank of a link from its XML attributes; a lower rank is preferred.

    Version 4 of Metalink has `priority` (1 is best), and version 3 has `preference` (100 is best).
    """
    priority, preference = attributes.get("priority", ""), attributes.get("preference", "")
    if priority.isascii() and priority.isdigit() and len(priority) <= 6:
        return int(priority)
    if preference.isascii() and preference.isdigit() and len(preference) <= 3:
        return 100 - int(preference)
    return DEFAULT_PRIORITY


def _path(name: str) -> str:
    """Return the normalized file name, which may contain folders (RFC 5854, section 4.1.2.1) but no `..`."""
    if len(name) > MAX_PATH_CHARS:
        raise _invalid(message("metalink.long_name", most=MAX_PATH_CHARS))
    pure = PurePosixPath(name)
    if not pure.parts or pure.is_absolute() or ".." in name.replace("\\", "/").split("/") or min(name) < " ":
        raise _invalid("metalink.name")
    return str(pure)


def _invalid(reason: str) -> InvalidInput:
    return InvalidInput("metalink.invalid", reason=reason, field="metalink")
