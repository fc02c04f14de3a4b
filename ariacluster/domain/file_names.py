"""Choose safe names and paths for downloaded files.

As in browsers, a name comes from Content-Disposition (RFC 6266), or from the link. Names are made
short enough for every file system, and get a number if they are taken.
"""

import posixpath
import re
import unicodedata
from collections.abc import Callable, Iterable
from contextlib import suppress
from email.errors import MessageError
from email.header import decode_header, make_header
from email.message import Message
from functools import cache
from itertools import count

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_types import SCRIPTS, is_binary
from ariacluster.domain.url_parser import decoded, has_token, lower, split

MAX_NAME_BYTES = 255
"""The longest file name on every common file system (NAME_MAX)."""

MAX_PARTIAL_NAME_BYTES = MAX_NAME_BYTES - len(".999999.aria2__temp")
"""The longest file name while a download runs: it may get a number, and aria2 adds a suffix for its control file."""

MAX_PATH_BYTES = 3_072
"""Limit for a path below the download folder. It leaves 1,024 bytes of PATH_MAX for that folder, on any node."""

MAX_PATH_DEPTH = 100
"""The most parts of a path. Many programs, and some functions of Python, recurse for each part."""

STAGING = ".ariacluster"
"""The cluster's own folder in a download folder. Partial downloads lie there, so that publishing is only a rename."""

FOLDER_MARKER = f"{STAGING}/folder"
"""The path of the marker file that identifies a download folder, and each further disk below it."""

DEFAULT_NAME = "index.html"
"""aria2's name for the file of a link without one."""

MAX_HEADER_BYTES = 8_192
"""The bytes of a Content-Disposition header that are read.

Python takes quadratic time for encoded words and for some character sets.
"""


_UNREADABLE = "\N{REPLACEMENT CHARACTER}"

_SECOND_HEADER = re.compile(rb", ?(?:attachment|inline);", re.IGNORECASE)
"""Matches the start of a second header that a proxy has joined to the first."""

_STRAY_SIGNS = re.compile(r"""\A'(.+)'\Z|\A"([^"]+)"?\Z|\\(\W)""")
"""Matches the signs that the library leaves in a parameter: single, doubled or unclosed quotes, and needless escapes."""

_EXTENSION = re.compile(
    r"""(?<=[^.])(?:
        (?: (?:\.pkg)?\.tar(?:\.[a-z][a-z0-9]{0,5})? | \.[a-z][a-z0-9]{0,6}\.(?:gz|bz2?|xz|zstd?|lz[4o]?|lzma|br|z)
          | \.(?:7z|zip|rar|iso) )
        (?:\.(?:[0-9]{3}|sig|asc|md5|sha[0-9]{1,3}))?  # a volume or signature of an archive
        | \.part[0-9]{1,4}\.rar | \.vol[0-9]{1,4}\+[0-9]{1,4}\.par2 | \.user\.js
        | \.[^.\s]{1,16}
    )\Z""",
    re.IGNORECASE | re.VERBOSE,
)
"""The end of a name by which programs recognize a file, or find the other volumes of an archive."""

_UNPRINTABLE = re.compile("[\0-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_DEVICE = re.compile(r"(?:con|prn|aux|nul|conin\$|conout\$|(?:com|lpt)[0-9¹²³]) *(?:\.|$)", re.IGNORECASE)
"""Matches the names for which Windows opens a device instead of a file, such as `nul.txt`."""

_SHORT_NAME = re.compile(r"(?=[^.]{3,8}(?:\.[^.]{1,3})?\Z)[^. ]+~[0-9]+(?:\.|\Z)")
"""Matches names such as `PROGRA~1`, which Windows may have given to another file as its second, short name (8.3)."""

_NOT_ON_WINDOWS = re.compile(r'[\0-\x1f<>:"|?*/\\]|[. ]\Z')
"""Matches the characters that Windows forbids in a name, and a last one that it would drop."""

_RESERVED = re.compile(rf"^\[METADATA]|\.aria2(?:__temp)?$|^{re.escape(STAGING)}$", re.IGNORECASE)
"""The names of aria2's own files, and of the cluster's folder."""


def split_path(path: str, field: str = "files") -> tuple[str, ...]:
    """Return the parts of a path below the download folder. Raises `InvalidInput` if it is unsafe, reserved or not portable.

    This alone decides which paths are valid, so that every node can read, copy and delete what any node has published.
    """
    parts = tuple(path.split("/"))
    try:
        lengths = [len(part.encode()) for part in parts]
    except UnicodeEncodeError:
        raise InvalidInput("storage.path_encoding", field=field) from None
    if {"", ".", ".."} & set(parts) or "\0" in path or is_staging(parts[0]):
        raise InvalidInput("storage.path_outside", path=repr(path[:200]), field=field)
    if max(lengths) > MAX_NAME_BYTES or len(parts) > MAX_PATH_DEPTH or len(path.encode()) > MAX_PATH_BYTES:
        raise InvalidInput("storage.long_path", path=repr(path[:80]), field=field)
    return parts


def is_staging(name: str) -> bool:
    """Return whether the name is that of the cluster's own folder, on a disk that ignores case."""
    return name.upper() == STAGING.upper()


def is_reserved(name: str) -> bool:
    """Return whether the name begins like those of the cluster's own files and folders."""
    return is_staging(name[: len(STAGING)])


def is_windows_name(name: str) -> bool:
    """Return whether Windows takes the name as it is, for an ordinary file that has no other name."""
    return not (_NOT_ON_WINDOWS.search(name) or _DEVICE.match(name) or _SHORT_NAME.match(name))


def is_absolute(path: str) -> bool:
    """Return whether a path is absolute on POSIX or Windows. `a: b` is only a name."""
    return re.match(r"[/\\]|[A-Za-z]:(?:[/\\]|$)", path) is not None


def is_printable(text: str) -> bool:
    """Return whether the text has only printable characters, by a rule that is the same on all nodes.

    Unlike `str.isprintable`, this accepts all spaces, the joiners in words and emoji, and unassigned characters, which a newer
    Python on another node may know.
    """
    return text.isprintable() or all(
        sign.isprintable() or sign in "\u200c\u200d" or unicodedata.category(sign) in ("Cn", "Zs") for sign in text
    )


def output_path(text: str, field: str) -> str:
    """Clean up a path in aria2's `out` or `index-out`; empty if nothing remains.

    As in aria2, the path is relative to the task's folder even if it starts with a slash. Raises `InvalidInput` if it leads out
    of that folder.
    """
    path = "".join(sign if is_printable(sign) else "_" for sign in text).replace("\\", "/")
    if (path := posixpath.normpath(path.lstrip("/"))) == ".":
        return ""
    names = path.split("/")
    if names[0] == ".." or is_absolute(path):
        raise InvalidInput("input.output_outside", path=repr(text[:200]), field=field)
    path = "/".join(fit(f"_{name}" if is_reserved(name) else name) for name in names)
    split_path(path, field)
    return path


def parse_index_out(text: str) -> dict[int, str]:
    """Return the paths in aria2's `index-out`, one `NUMBER=PATH` per line, by file number. Raises `InvalidInput`."""
    paths, field = {}, "options.index-out"
    for line in filter(None, text.split("\n")):
        found = re.fullmatch("([0-9]{1,9})=(.+)", line)
        if not (found and (path := output_path(found[2], field))):
            raise InvalidInput("input.expected", expected="NUMBER=PATH", field=field)
        paths[int(found[1])] = path
    return paths


def name_from_header(header: bytes) -> str:
    """Return the file name in a Content-Disposition header; empty if it has none that can be read."""
    fields = Message()
    # Latin-1 keeps each byte until the parameter's own character set is known.
    fields["Content-Disposition"] = _SECOND_HEADER.split(header[:MAX_HEADER_BYTES])[0].decode("latin-1")
    with suppress(TypeError, ValueError):  # The numbers of a name in several parts may be missing or huge.
        values = [value for key, value in fields.get_params([], "Content-Disposition") if key == "filename"]
        # A tuple comes from `filename*`, which is better than `filename` (RFC 6266, section 4.3).
        for value in sorted(values, key=lambda value: not isinstance(value, tuple)):
            name = to_file_name(_text_of(value))
            # The library leaves the quotes of a parameter whose end it hasn't found.
            if name and _UNREADABLE not in name and not name.startswith('"'):
                return name
    return ""


def _text_of(value: str | tuple[str | None, str | None, str]) -> str:
    """Decode a parameter as UTF-8, or by the character set that it names (RFC 8187, RFC 2047); empty if that fails."""
    try:
        if isinstance(value, tuple):
            charset, _language, octets = value
            return str(make_header([(octets.encode("latin-1"), charset or "utf-8")]))
        text = _STRAY_SIGNS.sub(r"\1\2\3", value.encode("latin-1").decode())
        text = str(make_header(decode_header(text)))
    except MessageError, LookupError, ValueError:
        return ""
    # Browsers decode percent escapes here, too. But in a name such as `100%fair.pdf`, there is none.
    return text if _UNREADABLE in decoded(text) else decoded(text)


def name_after_redirect(link: str, target: str) -> str:
    """Choose between the name in a link and the one in the address that it redirects to, which is often only a hash."""
    name = _name_in(link)
    if target == link:
        return name
    other = _name_in(target)
    if is_binary(other) and not is_binary(name) and not has_token(other):
        return other  # The target's name is better: the link ends in something like a version number or a page's name.
    only_target_has_type = _has_type(other) and not _has_type(name)
    return other if not name or only_target_has_type else name


def _name_in(url: str) -> str:
    return to_file_name(decoded(split(url).path.rpartition("/")[2]))


def _has_type(name: str) -> bool:
    """Return whether a name has an extension that tells the file's type, unlike that of a script such as `.php`."""
    found = re.search(r".\.([^\W_]{1,16})$", name)
    return found is not None and lower(found[1]) not in SCRIPTS


def staging_name(name: str) -> str:
    """Return the name of a file while it is downloaded.

    Every disk accepts that name and the one of its control file, and it can't be taken for one of aria2's own files. An empty
    name, and a name that this function has returned, stay as they are.
    """
    staged = name and portable_name(fit(name, MAX_PARTIAL_NAME_BYTES))
    staged = f"_{staged}_" if _RESERVED.search(staged) else staged
    return staged if staged == name else staging_name(staged)


def to_file_name(text: str) -> str:
    """Return the last part of a path as a file name that every node can use; empty if nothing remains."""
    name = _UNPRINTABLE.sub("", re.split(r"[/\\]", text.rstrip("/\\"))[-1]).strip()
    return "" if name in (".", "..") else fit(name)


def exported_name(name: str) -> str:
    """Return the name for a file that leaves the cluster, for example to a browser. Every system can save a file under it."""
    name = re.sub(r'[/\\<>:"|?*]', "_", name)  # FAT, exFAT, NTFS and Windows shares don't allow these characters.
    name = fit(_UNPRINTABLE.sub("_", name))
    if _DEVICE.match(name):
        name = fit(f"_{name}")
    kept = name.rstrip(". ")  # Windows drops trailing dots and spaces, so `.. ` would be the parent folder.
    return kept.ljust(max(1, len(name)), "_")


def portable_name(name: str) -> str:
    """Return a name that is one ordinary file on every system, and that can't be another file's short name on Windows."""
    name = exported_name(name)
    return name.replace("~", "_") if _SHORT_NAME.match(name) else name


def portable_paths(paths: Iterable[str], rename: Callable[[str], str] = portable_name) -> list[str]:
    """Return relative paths for these files that are valid, distinct and inside their folder on every system.

    Names that differ only in case or Unicode normalization get a number, because some file systems take them for the same.
    """
    return list(map(portable_namer(rename), paths))


def portable_namer(rename: Callable[[str], str] = portable_name) -> Callable[[str], str]:
    """Return a function that does the work of `portable_paths` for one path after the other."""
    taken: set[str] = set()

    def claim(path: str, _is_folder: bool) -> bool:
        is_free = folded(path) not in taken
        taken.add(folded(path))
        return is_free

    return distinct_namer(rename, claim)


def logical_paths(paths: Iterable[str]) -> list[str]:
    """Return the paths by which the files of a download are known, whatever disk they are on.

    Only names that are too long, taken, or reserved for the cluster's own folder are changed.
    """
    taken: set[str] = set()

    def claim(path: str, _is_folder: bool) -> bool:
        is_free = path not in taken and not is_staging(path)
        taken.add(path)
        return is_free

    return list(map(distinct_namer(lambda name: fit(name) or "_", claim), paths))


def distinct_namer(rename: Callable[[str], str], claim: Callable[[str, bool], bool]) -> Callable[[str], str]:
    """Return a function that gives each file a different path, and numbers the names that collide.

    `rename` makes one name acceptable. `claim` gets each new path and whether it is a folder, and returns False if the path is
    taken; that name then gets a number.
    """
    folders: dict[tuple[str, str], str] = {}
    numbers = count(1)  # One counter numbers all colliding names, so that no number is tried twice.

    def free(folder: str, name: str, is_folder: bool) -> str:
        name = wanted = rename(name)
        while not claim(folder + name, is_folder):
            name = numbered(wanted, next(numbers))
        return folder + name

    @cache  # The cache saves time if thousands of files share a folder that is thousands of levels deep.
    def folder_for(prefix: str) -> str:
        folder = ""
        for parent in prefix.split("/")[:-1]:
            if (folder, parent) not in folders:
                folders[folder, parent] = f"{free(folder, parent, True)}/"
            folder = folders[folder, parent]
        return folder

    def path_for(path: str) -> str:
        parent, slash, name = path.rpartition("/")
        return free(folder_for(parent + slash), name, False)

    return path_for


def folded(path: str) -> str:
    """Return a key that is equal for paths that differ only in case or Unicode normalization."""
    return unicodedata.normalize("NFD", path.upper().casefold())


def split_extension(name: str) -> tuple[str, str]:
    """Return the stem and the extension, which may be empty or have several parts, such as `.tar.gz`."""
    found = _EXTENSION.search(name)
    return (name[: found.start()], found[0]) if found else (name, "")


def fit(name: str, limit: int = MAX_NAME_BYTES) -> str:
    """Cut a name to `limit` bytes of UTF-8; keep its extension."""
    if len(name.encode(errors="replace")) <= limit:
        return name
    stem, extension = split_extension(name)
    room = limit - len(extension.encode(errors="replace"))
    stem = stem.encode(errors="replace")[:room].decode(errors="ignore")
    return stem.rstrip(" .\u200d") + extension


def numbered(name: str, number: int) -> str:
    """Return `name.1.ext` for a name that is taken. The stem is cut to the file system's limit."""
    stem, extension = split_extension(name)
    stem, ending = stem[:MAX_NAME_BYTES], f".{number}{extension}"
    while stem and len((stem + ending).encode(errors="surrogateescape")) > MAX_NAME_BYTES:
        stem = stem[:-1]
    return stem + ending
