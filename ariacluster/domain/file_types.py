"""Tell the type of a file or download by its extension."""

import re

from ariacluster.domain.task import Task

_EXTENSIONS = {
    "video": "3gp avi flv m2ts m4v mkv mov mp4 mpeg mpg ogv ts webm wmv",
    "audio": "aac flac m4a m4b mp3 ogg opus wav wma",
    "picture": "avif bmp gif heic jpeg jpg png svg tif tiff webp",
    "document": "csv doc docx epub html json md mobi odp ods odt pdf ppt pptx txt xls xlsx",
    "archive": "7z bz2 gz lz4 rar tar tbz2 tgz txz xz zip zst",
    "software": "apk appimage deb dmg exe img iso jar msi ova pkg qcow2 rpm vdi vhd vhdx vmdk whl",
    "model": "ckpt gguf onnx pt pth safetensors",
}
_TYPE_BY_EXTENSION = {extension: name for name, known in _EXTENSIONS.items() for extension in known.split()}

FILE_TYPES = (*_EXTENSIONS, "other")

BINARY = frozenset(
    {
        "3gp", "7z", "aac", "apk", "appimage", "avi", "avif", "bin", "bmp", "br", "bz2", "cab", "deb", "dmg", "doc", "docx",
        "epub", "exe", "f4v", "flac", "flv", "gguf", "gif", "gz", "heic", "img", "ipa", "iso", "jar", "jpeg", "jpg", "lz4",
        "m2ts", "m4a", "m4b", "m4v", "mkv", "mobi", "mov", "mp3", "mp4", "mpeg", "mpg", "msi", "odp", "ods", "odt", "ogg",
        "ogv", "onnx", "opus", "ova", "parquet", "pdf", "pkg", "png", "ppt", "pptx", "qcow2", "rar", "rpm", "safetensors",
        "sqlite", "tar", "tbz2", "tgz", "tif", "tiff", "txz", "vdi", "vhd", "vhdx", "vmdk", "wav", "webm", "webp", "whl",
        "wma", "wmv", "xls", "xlsx", "xz", "zip", "zst",
        *_EXTENSIONS["model"].split(), "h5", "npy", "npz", "pkl",
    }
)  # fmt: skip
"""File extensions whose content never starts like a web page."""


SCRIPTS = frozenset({"action", "ashx", "asp", "aspx", "cfm", "cgi", "do", "jsp", "php", "php5", "pl"})
"""Extensions of server-side scripts, which say nothing about the file that they send."""

_EXTENSION = re.compile(r".\.([a-z][a-z0-9]{0,11}|[0-9][a-z][a-z0-9]?|0[0-9]{2})$")


def extension_of(name: str) -> str:
    """Return the last extension in lower case; empty if the name has none, or ends in a version number."""
    found = _EXTENSION.search(name[-20:].lower())
    return found[1] if found else ""


def is_compressed(name: str) -> bool:
    """Return whether the name is that of a gzip file, or of a numbered part of one."""
    return extension_of(name.rstrip("0123456789").removesuffix(".")) in ("gz", "svgz", "tgz")


def is_binary(name: str) -> bool:
    """Return whether the name's extension is that of a binary format, whose content never starts like a web page."""
    return name.rpartition(".")[2].lower() in BINARY


def file_type(task: Task) -> str | None:
    """Return the type of the largest file, one of `FILE_TYPES`; None until the task has files."""
    if task.result is None:
        return None
    if task.listing:
        return task.listing.file_type
    _, path = max(((file.length, file.path) for file in task.result.files), default=(0, ""))
    return type_of(path)


def type_of(path: str) -> str:
    """Return the type of a file by its extension: one of `FILE_TYPES`, such as `video`."""
    return _TYPE_BY_EXTENSION.get(path.rpartition(".")[2].lower(), "other")
