"""The commits of the imitated Hugging Face (`hub.py`), with their files as its API describes them."""

import hashlib
from pathlib import PurePosixPath
from typing import Any

MIN_LFS_BYTES = 10_000

_DATE = "2026-01-02T03:04:05.000Z"


class Commit:
    def __init__(self, sha: str, files: dict[str, bytes], parent: Commit | None) -> None:
        self.sha = sha
        self.files = files
        self.parent = parent
        self.items = {path: _describe_file(path, body) for path, body in files.items()}
        """The entry of each file and folder in the tree. It is made once, since hashing a large file takes long."""
        self._listings: dict[tuple[str, bool], list[str]] = {}
        for folder in {path.rpartition("/")[0] for path in files} - {""}:
            for path in map(str, [folder, *PurePosixPath(folder).parents[:-1]]):
                self.items[path] = {"type": "directory", "path": path, "size": 0, "oid": "0" * 40}

    @property
    def summary(self) -> dict[str, str]:
        """The field `lastCommit` of an entry."""
        return {"id": self.sha, "title": "Upload files", "date": _DATE}

    def history(self) -> list[dict[str, Any]]:
        """Return the entries of the route `commits`, the newest first."""
        entry = self.summary | {"message": "", "authors": [{"user": "owner"}]}
        return [entry, *(self.parent.history() if self.parent else [])]

    def listing(self, folder: str, is_recursive: bool) -> list[str]:
        """Return the paths in a folder. They are remembered, so that each page of a large tree is cheap."""
        key = folder, is_recursive
        if key not in self._listings:
            prefix = f"{folder}/" if folder else ""
            below = [path for path in self.items if path.startswith(prefix)]
            paths = [path for path in below if is_recursive or "/" not in path.removeprefix(prefix)]
            self._listings[key] = sorted(paths, key=lambda path: path.split("/"))
        return self._listings[key]

    def sha256(self, path: str) -> str:
        lfs = self.items[path].get("lfs")
        return str(lfs["oid"]) if lfs else hashlib.sha256(self.files[path]).hexdigest()

    def in_git(self, path: str) -> bytes:
        """Return the content that Git has of a file. For a large one, that is a pointer."""
        lfs = self.items[path].get("lfs")
        return _pointer(lfs["oid"], lfs["size"]) if lfs else self.files[path]


def _pointer(sha256: str, size: int) -> bytes:
    return f"version https://git-lfs.github.com/spec/v1\noid sha256:{sha256}\nsize {size}\n".encode()


def _describe_file(path: str, body: bytes) -> dict[str, Any]:
    item: dict[str, Any] = {"type": "file", "path": path, "size": len(body)}
    in_git = body
    if len(body) >= MIN_LFS_BYTES:
        sha256 = hashlib.sha256(body).hexdigest()
        in_git = _pointer(sha256, len(body))
        item["lfs"] = {"oid": sha256, "size": len(body), "pointerSize": len(in_git)}
    return item | {"oid": hashlib.sha1(b"blob %d\0%b" % (len(in_git), in_git)).hexdigest()}
