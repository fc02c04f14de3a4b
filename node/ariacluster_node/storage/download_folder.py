"""The download folder: its layout, and whether it is mounted and writable. Blocking.

The mount point of an unmounted disk is an ordinary folder, where downloads would fill the root disk. So the folder
contains `.ariacluster/folder-ID`, and each node that uses it stores this name in its data folder.
"""

import os
import re
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import structlog

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import STAGING
from ariacluster.messages import message
from ariacluster_node.storage.safe_paths import DATA, real_folder, write_durably

log = structlog.get_logger()

TASK_ID = re.compile(r"[0-9a-f]{16}")

SAVED_FILE = "download-folder.json"
"""In the data folder."""

_NAME = re.compile(r"folder-[0-9a-f]{16}")
_TEXT = b"Aria Cluster recognizes its download folder by the name of this file. Leave it here.\n"


class _SavedMarkers(msgspec.Struct, frozen=True, kw_only=True):
    """`markers`: the name of the marker by the path of the download folder. A node may go back to an earlier folder."""

    v: int = 1
    markers: dict[str, str]


class Marker:
    """The marker of the download folder `root`, in its folder `shared`; remembered in the file `saved_file`."""

    def __init__(self, root: Path, shared: Path, saved_file: Path) -> None:
        self._root = root
        self._shared = shared
        self._saved_file = saved_file
        self._name = ""

    def problem(self) -> str:
        """Return an error message if this is not the remembered folder, else an empty string.

        Raises `OSError` if it can't be checked, and `Unavailable` if the saved markers are damaged.
        """
        if self._name and self._exists(self._name):
            return ""
        self._name = self._load().get(str(self._root), "")
        if not self._name or self._exists(self._name):
            return ""
        return message("storage.folder_replaced", folder=self._root)

    @property
    def advice(self) -> str:
        """The message for users who replaced the folder on purpose."""
        return message("storage.reset_marker", path=self._saved_file)

    @property
    def is_remembered(self) -> bool:
        """Whether a marker was saved, as of the last check."""
        return bool(self._name)

    def remember(self) -> None:
        """Remember the current folder, and create its marker if needed. Raises `OSError`."""
        found = self._list()
        name = found[0] if found else f"folder-{secrets.token_hex(8)}"
        if not found:
            write_durably(self._shared / name, _TEXT)
        markers = self._load() | {str(self._root): name}
        write_durably(
            self._saved_file, msgspec.json.format(msgspec.json.encode(_SavedMarkers(markers=markers))), mode=0o600
        )
        self._name = name

    def names(self) -> tuple[str, ...]:
        """Return the markers of the folder: nodes that start at the same moment each make one. Raises like `problem`."""
        return (self._name,) if self.problem() else tuple(self._list())

    def earlier_folders(self) -> list[Path]:
        """Return the download folders that this node has used before. Raises like `problem`."""
        return [Path(path) for path in self._load() if Path(path).resolve() != self._root.resolve()]

    def _list(self) -> list[str]:
        return sorted(name for name in os.listdir(self._shared) if _NAME.fullmatch(name))

    def _exists(self, name: str) -> bool:
        try:
            os.lstat(self._shared / name)
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def _load(self) -> dict[str, str]:
        try:
            found = msgspec.json.decode(self._saved_file.read_bytes(), type=_SavedMarkers)
        except FileNotFoundError:
            return {}
        except ValueError as error:
            raise Unavailable("storage.marker_damaged", path=self._saved_file, folder=self._root) from error
        return found.markers


class DownloadFolder:
    """The folder `root` as one node uses it. Several nodes can share it; each has its own staging folder in it.

    `saved_file`: file that records the folder's marker; None accepts any folder.
    """

    def __init__(self, root: Path, node_id: str, saved_file: Path | None) -> None:
        self.root = root
        self.staging = root / STAGING / node_id
        self.marker = Marker(root, self.staging.parent, saved_file) if saved_file else None

    def of_task(self, task_id: str) -> Path:
        if not TASK_ID.fullmatch(task_id):
            raise Unavailable("storage.task_id", id=repr(task_id))
        return self.staging / task_id

    def data_of(self, task_id: str) -> Path | None:
        """Return the task's data folder, or None. Raises `Unavailable` if the path contains a symlink."""
        folder = self.of_task(task_id)
        if self.has_staging() and real_folder(folder) and real_folder(folder / DATA):
            return folder / DATA
        return None

    def has_staging(self) -> bool:
        """Return whether this node's staging folder exists. Raises `Unavailable` for symlinks or a replaced folder."""
        if self.marker and (problem := self.marker.problem()):
            raise Unavailable("storage.with_advice", problem=problem, advice=self.marker.advice)
        return real_folder(self.staging.parent) and real_folder(self.staging)

    def make_staging(self) -> None:
        """Create this node's staging folder. Its parent gets the download folder's permissions, because nodes of other
        users may share it.
        """
        if self.has_staging() and (self.marker is None or self.marker.is_remembered):
            return
        shared = self.staging.parent
        self.root.mkdir(parents=True, exist_ok=True)
        with suppress(FileExistsError):
            shared.mkdir()
            with suppress(PermissionError):  # a file system without permissions
                shared.chmod(stat.S_IMODE(self.root.stat().st_mode))
        self.staging.mkdir(exist_ok=True)
        if self.marker and not self.marker.is_remembered:
            self.marker.remember()
            for root in self.marker.earlier_folders():
                earlier = root / STAGING / self.staging.name
                with suppress(OSError):
                    if any(earlier.glob(f"*/{DATA}/*")):
                        advice = "They start again in the new download folder. Delete this one to free the space."
                        log.warning("partial downloads left behind", folder=str(earlier), advice=advice)

    def problem(self) -> str:
        try:
            self.make_staging()
            if not all(os.access(path, os.R_OK | os.W_OK | os.X_OK) for path in (self.root, self.staging)):
                if os.statvfs(self.root).f_flag & os.ST_RDONLY:
                    return message("health.folder_read_only", folder=str(self.root))
                return message("health.folder_not_writable", folder=str(self.root))
            if os.statvfs(self.root).f_bavail == 0:
                return message("health.folder_full", folder=str(self.root))
        except Unavailable as error:
            return error.message
        except (FileExistsError, NotADirectoryError):
            return message("health.not_a_folder", folder=str(self.root))
        except OSError as error:
            return message("health.folder_unusable", folder=str(self.root), error=error.strerror or str(error))
        return ""


@contextmanager
def as_unavailable(error_code: str) -> Iterator[None]:
    """Convert system errors to `Unavailable` with the message `error_code`."""
    try:
        yield
    except OSError as error:
        where = f" ({error.filename})" if error.filename else ""
        raise Unavailable(error_code, error=f"{error.strerror or error}{where}") from error
