"""Read files while a node runs. It may move or delete them at any moment, so asking first would prove nothing."""

import os
from pathlib import Path


def content_of(path: Path) -> bytes | None:
    """Return None if there is no such file."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def files_in(folder: Path) -> dict[str, bytes]:
    """Return the content of all regular files below the folder, by relative path."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    found = {str(path.relative_to(folder)): content_of(path) for path in paths if path.is_file()}
    return {name: content for name, content in found.items() if content is not None}
