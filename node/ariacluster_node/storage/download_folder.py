"""The download folder: its layout, and whether it is mounted and writable. Blocking.

The mount point of an unmounted disk is an ordinary folder, where downloads would fill the root disk. So the folder
has a marker, `.ariacluster/folder/ID`, and each node that uses it stores this id in its data folder. A further disk below it
gets a marker as soon as it has one of the folder's files, and the folder records that in `.ariacluster/disks`.

A copy of the folder has the same marker. Once a node knows that its folder is one (`files/folder_sharing.py`), it writes
`.ariacluster/successor-ID`, which has the folder's new id. Nodes that share the copy find that file, and follow.

A download runs on the disk that gets its files. Its staging folder on the download folder's own disk then only names that disk,
so that the download is still known while the disk is not mounted.
"""

import errno
import os
import re
import secrets
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import msgspec
import psutil
import structlog

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import FOLDER_MARKER, STAGING
from ariacluster.host.files import is_in_use, is_read_only, lstat, replace, sync_path
from ariacluster.host.paths import stored_path, valid_path
from ariacluster.messages import message
from ariacluster_node.storage.interface import ManifestFile, Trace
from ariacluster_node.storage.safe_paths import DATA, fingerprint_of, real_folder, remove, write_durably
from ariacluster_node.system.concurrency import finish_in_thread
from ariacluster_node.system.disk_reserve import is_disk_full
from ariacluster_node.system.disk_space import disk_space

log = structlog.get_logger()


TASK_ID = re.compile(r"[0-9a-f]{16}")

SAVED_FILE = "download-folder.json"
"""The file in the node's data folder that remembers the marker of its download folder."""

_TRIAL_FILES, _TRIAL_BYTES = 8, 32 * 1024
"""The number and the size of the files with which a node tests that it can write again.

That is more than a download needs to begin, and more than is freed by releasing one piece of the disk reserve.
"""

_WITH_ADVICE: dict[int | None, str] = {
    errno.EACCES: "storage.no_permission",
    errno.EPERM: "storage.no_permission",
    errno.EROFS: "storage.read_only",
    errno.ENOSPC: "storage.disk_full",
    errno.EDQUOT: "storage.disk_full",
    errno.EFBIG: "storage.too_large",
    errno.EIO: "storage.disk_failed",
    errno.ENOTCONN: "storage.disk_failed",
    errno.ESTALE: "storage.disk_failed",
}
"""The messages that name a remedy for a system error, by error number."""

_DISKS = f"{STAGING}/disks"
_MOUNT_POINTS = f"{STAGING}/mount-points"
"""Copies of the records in `_DISKS`, which stay when a user gives up a disk, until a file is published in its mount point.

They show that the missing files were on that disk, so a new disk at the same place replaces it and hides nothing.
"""

_DISK_NOTE = "disk"
"""The file in a task's staging folder with the path of the further disk on which the task is downloaded."""

_SUCCESSOR = f"{STAGING}/successor-"
"""The start of the path of the file that gives a copied folder a new id. The rest is the id that it replaces."""

_FAMILY_CHARS = 8
"""The id of a copied folder begins with this many characters of the original's."""

_ID = re.compile(r"[0-9a-f]{16}")
_TEXT = b"Aria Cluster recognizes its download folder by the name of this file. Leave it here.\n"


class _SavedMarkers(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `SAVED_FILE`."""

    v: int = 1
    markers: dict[str, str]
    """The id of the marker for each path that has been this node's download folder. A node may go back to an earlier one."""
    shared_marker: str = ""
    """The fingerprint of the marker file for which `shared_with` holds. In a copy of the folder, that file has another."""
    shared_with: frozenset[str] = frozenset()
    """The ids of the nodes that have been seen to share the download folder."""


class Marker:
    """The file that identifies the download folder `root`, and shows that it is mounted. Its id is stored in `saved_file`."""

    def __init__(self, root: Path, saved_file: Path) -> None:
        self.id = ""
        """The id of the download folder. Empty until the marker has been read or created."""
        self.fingerprint = ""
        """The fingerprint of the marker file, when it was last read."""
        self._root = root
        self._saved_file = saved_file
        self._name = ""
        """The name of the marker file. It is the folder's id, unless the folder is a copy."""

    def problem(self) -> str:
        """Return an error message if this is not the remembered folder, else an empty string.

        Raises `OSError` if it can't be checked, and `Unavailable` if the saved markers are damaged.
        """
        if self._name and self._read():
            return ""
        if (name := self._load().markers.get(str(self._root), "")) != self._name:
            self._name = self.id = name
        if not name or self._read():
            return ""
        return message("storage.folder_replaced", folder=self._root)

    def _read(self) -> bool:
        """Update `id` and `fingerprint` from the folder. Return False if the marker file is missing."""
        try:
            self.fingerprint = fingerprint_of(lstat(f"{self._root}/{FOLDER_MARKER}/{self._name}"))
        except FileNotFoundError, NotADirectoryError:
            return False
        ids = [self._name]
        while (successor := self._successor_of(ids[-1])) and successor not in ids:
            ids.append(successor)
        self.id = ids[-1]
        return True

    def _successor_of(self, folder_id: str) -> str:
        path = f"{self._root}/{_SUCCESSOR}{folder_id}"
        if not os.path.lexists(path):
            return ""
        found = Path(path).read_text(encoding="ascii", errors="replace")
        return found if _ID.fullmatch(found) else ""

    @property
    def is_copy(self) -> bool:
        """Whether the folder has received a new id, because it was a copy of another node's."""
        return self.id != self._name

    def renew(self) -> None:
        """Give the folder a new id, because another folder has the same. Raises `OSError`."""
        successor = self.id[:_FAMILY_CHARS] + secrets.token_hex(8)[_FAMILY_CHARS:]
        write_durably(self._root / f"{_SUCCESSOR}{self.id}", successor.encode())
        self._read()

    def shared_with(self) -> frozenset[str]:
        """Return the ids of the nodes that have been seen to share this very folder. Raises like `problem`."""
        saved = self._load()
        return saved.shared_with if saved.shared_marker == self.fingerprint else frozenset()

    def set_shared_with(self, nodes: frozenset[str]) -> None:
        """Remember the nodes that share this folder. Raises like `problem`."""
        if nodes != self.shared_with():
            self._save(msgspec.structs.replace(self._load(), shared_marker=self.fingerprint, shared_with=nodes))

    @property
    def advice(self) -> str:
        """The message for users who replaced the folder on purpose."""
        return message("storage.reset_marker", path=self._saved_file)

    def remember(self) -> None:
        """Remember the current folder, and create its marker if needed. Raises `OSError`."""
        marker = _make_marker(self._root)
        self._save(_SavedMarkers(markers=self._load().markers | {str(self._root): marker}))
        self._name = marker
        self._read()

    def earlier_folders(self) -> list[Path]:
        """Return the download folders that this node has used before. Raises like `problem`."""
        return [Path(path) for path in self._load().markers if Path(path).resolve() != self._root.resolve()]

    def _save(self, saved: _SavedMarkers) -> None:
        write_durably(
            self._saved_file, msgspec.json.format(msgspec.json.encode(saved, order="deterministic")), mode=0o600
        )

    def _load(self) -> _SavedMarkers:
        try:
            return msgspec.json.decode(self._saved_file.read_bytes(), type=_SavedMarkers)
        except FileNotFoundError:
            return _SavedMarkers(markers={})
        except ValueError as error:
            raise Unavailable("storage.marker_damaged", path=self._saved_file, folder=self._root) from error


def are_related(folder_id: str, other_id: str) -> bool:
    """Return whether two different download folders have once had the same id, because one is a copy."""
    return folder_id != other_id and folder_id[:_FAMILY_CHARS] == other_id[:_FAMILY_CHARS]


class DownloadFolder:
    """The download folder `root` as one node uses it. Several nodes can share it; each has its own staging folder in it.

    `saved_file` is where the node remembers the folder's marker.
    """

    def __init__(self, root: Path, node_id: str, saved_file: Path) -> None:
        self.root = root
        self.staging = root / STAGING / node_id
        self.marker = Marker(root, saved_file)
        self.doubt = ""
        """A message that says why it is unknown whether the folder is another node's or a copy of it; usually empty."""

    def of_task(self, task_id: str) -> Path:
        """Return the path of a task's staging folder. Raises `Unavailable` if the id is malformed."""
        if not TASK_ID.fullmatch(task_id):
            raise Unavailable("storage.task_id", id=repr(task_id))
        return self.staging / task_id

    def disk_of_task(self, task_id: str) -> str:
        """Return the relative path of the further disk on which the task is downloaded; empty if there is none."""
        try:
            place = os.fsdecode((self.of_task(task_id) / _DISK_NOTE).read_bytes())
        except FileNotFoundError, NotADirectoryError:
            return ""
        return place if place in self._disks() else ""

    def work_folder(self, task_id: str) -> Path:
        """Return the task's staging folder on the disk on which it is downloaded. Raises `Unavailable` if that is away."""
        if place := self.disk_of_task(task_id):
            self.check_disk(place)
            return self._staging_at(place) / task_id
        return self.of_task(task_id)

    def create_data(self, task_id: str, staging: Path) -> Path:
        """Create and return the data folder of a task that has an empty staging folder. `staging` is from `staging_for`."""
        if staging != self.staging:
            remove(staging / task_id)  # An earlier attempt may have ended while the disk was not mounted.
            os.mkdir(staging / task_id)
            write_durably(self.of_task(task_id) / _DISK_NOTE, os.fsencode(stored_path(staging.parents[1], self.root)))
        os.mkdir(data := staging / task_id / DATA)
        return data

    def data_of(self, task_id: str) -> Path | None:
        """Return the folder to which aria2 writes the task, or None if it is missing.

        Raises `Unavailable` for a symlink, or if the folder's disk is not mounted.
        """
        folder = self.work_folder(task_id)
        if self.has_staging() and real_folder(folder) and real_folder(folder / DATA):
            return folder / DATA
        return None

    def has_staging(self) -> bool:
        """Return whether this node's staging folder exists. Raises `Unavailable` for symlinks or a replaced folder."""
        self._check_marker()
        exists = real_folder(self.staging.parent) and real_folder(self.staging)
        if not exists:
            # If the disk was unmounted after the first check, the caller would recreate the folder in the mount point.
            self._check_marker()
        return exists

    def _check_marker(self) -> None:
        if problem := self.marker.problem():
            raise Unavailable("storage.with_advice", problem=problem, advice=self.marker.advice)

    def has_other_nodes(self) -> bool:
        """Return whether another node has used the folder. Each one creates its staging folder first."""
        known = {self.staging.name, "folder", "disks", "mount-points", "manifests"}
        return bool(set(os.listdir(self.staging.parent)) - known)

    def leave_trace(self) -> Trace:
        """Write something new into the folder, which only nodes that share it can see. Raises `OSError` and `Unavailable`."""
        self.remove_traces()
        trace = Trace(node=self.staging.name, token=secrets.token_hex(8), folder=self.require_marker())
        self._path_of(trace).mkdir()
        return trace

    def remove_traces(self) -> None:
        """Remove what `leave_trace` has written, also before a crash."""
        for path in self.staging.parent.glob(f"trace-{self.staging.name}-*"):
            remove(path)

    def has_trace(self, trace: Trace) -> bool:
        """Return whether another node has left this trace here. Raises `Unavailable` if the folder is not mounted."""
        self.require_marker()
        path = self._path_of(trace)
        # A network share may answer a lookup from its cache, but only its server can create a folder.
        try:
            path.mkdir()
        except FileExistsError:
            return True
        except OSError:
            self.require_marker()
            return os.path.lexists(path)
        path.rmdir()
        return False

    def _path_of(self, trace: Trace) -> Path:
        return self.staging.with_name(f"trace-{trace.node}-{trace.token}")

    def make_staging(self) -> None:
        """Create this node's staging folder, and the marker of a new download folder."""
        if self.has_staging() and self.marker.id:
            return
        self.root.mkdir(parents=True, exist_ok=True)
        self.make_shared(self.staging.parent)
        self.staging.mkdir(exist_ok=True)
        if not self.marker.id:
            self.marker.remember()
            for root in self.marker.earlier_folders():
                earlier = root / STAGING / self.staging.name
                with suppress(OSError):
                    if any(earlier.glob(f"*/{DATA}/*")):
                        advice = "They start again in the new download folder. Delete this one to free the space."
                        log.warning("partial downloads left behind", folder=str(earlier), advice=advice)

    def adopt_staging(self, nodes: Iterable[str]) -> None:
        """Move the tasks' staging folders of these former node ids into this node's, on all disks. Existing ones stay."""
        self.make_staging()
        for node in filter(_ID.fullmatch, set(nodes) - {self.staging.name}):
            for own in self.stagings():
                if real_folder(former := own.with_name(node)):
                    own.mkdir(exist_ok=True)
                    for task_id in filter(TASK_ID.fullmatch, set(os.listdir(former)) - set(os.listdir(own))):
                        replace(former / task_id, own / task_id)
                    remove(former)

    def make_shared(self, folder: Path) -> None:
        """Create a folder with the permissions of the download folder, because nodes of other users may share it."""
        with suppress(FileExistsError):
            folder.mkdir()
            with suppress(PermissionError):  # Some file systems have no permissions.
                folder.chmod(stat.S_IMODE(self.root.stat().st_mode))
            sync_path(folder.parent)

    def require_marker(self) -> str:
        """Return the download folder's id. Raises `Unavailable` if the folder is not mounted or was replaced."""
        self.make_staging()
        return self.marker.id

    def check_disk(self, dir: str, *, may_be_new: bool = True) -> str:
        """Check that the disk of `dir` is mounted, and return the folder for its marker, relative to the download folder.

        The result is empty for the download folder's own disk. Raises `Unavailable` if the disk is not mounted. Unless
        `may_be_new` is set, it also does so for an unknown disk that may be mounted over the expected files.
        """
        self.require_marker()
        real = Path(os.path.realpath(self.root / valid_path(dir))) if dir and "\0" not in dir else None
        if real is None or not real.is_relative_to(inside := self.root.resolve()):
            return ""
        known, last_known, top, is_new, above = self._disks(), "", "", False, inside
        for part in real.relative_to(inside).parts:
            here = above / part
            place = stored_path(here, inside)
            if markers := known.get(place):
                if not any(_has_marker(here, marker) for marker in markers):
                    raise Unavailable(
                        "storage.disk_away", folder=self.root / place, path=self.root / _DISKS / markers[0]
                    )
                last_known, top, is_new = place, place, False
            elif here.is_dir() and (_is_other_disk(above, here) or (is_new and not os.access(above, os.W_OK))):
                top, is_new = place, True  # The top of a disk often belongs to root, so use a writable folder below.
            above = here
        if is_new and not (may_be_new or self._given_up(dir, last_known)):
            raise Unavailable("storage.disk_covered", folder=self.root / top)
        return top

    def before_publishing(self, dir: str) -> None:
        """Check the disk of `dir` like `check_disk`, and note that a disk which is mounted there later would hide files."""
        for marker in self._given_up(dir, self.check_disk(dir)):
            remove(self.root / _MOUNT_POINTS / marker)

    def _given_up(self, dir: str, disk: str) -> list[str]:
        """Return the marker ids of the former disks that had `dir`, and were mounted below the disk at the path `disk`."""
        return [
            marker
            for place, markers in self._disks(_MOUNT_POINTS).items()
            if f"{dir}/".startswith(f"{place}/") and len(place) > len(disk)
            for marker in markers
        ]

    def add_disk(self, place: str) -> None:
        """Give the further disk at the relative path `place` a marker and record it, unless it is known already."""
        if place and place not in self._disks():
            self.make_shared(self.root / place / STAGING)
            marker = _make_marker(self.root / place)
            for records in (self.root / _MOUNT_POINTS, self.root / _DISKS):
                self.make_shared(records)
                write_durably(records / marker, os.fsencode(place))

    def add_disks_with_files(self, files_below: Callable[[str], Iterable[ManifestFile]]) -> None:
        """Add the unknown disks onto which a user has moved files. `files_below` returns the rows to look for in a folder."""
        for place in self._mounted().difference(self._disks()):
            for file in files_below(place):
                with suppress(OSError, ValueError, Unavailable):
                    if os.lstat(self.root / file.path).st_size == file.size:
                        self.add_disk(self.check_disk(file.path.rpartition("/")[0]))
                        break

    def staging_for(self, dir: str) -> Path:
        """Return this node's staging folder on the disk of `dir`, so that files can be renamed from there into `dir`.

        Raises the errors of `check_disk`.
        """
        if not (place := self.check_disk(dir)):
            return self.staging
        self.add_disk(place)
        staging = self._staging_at(place)
        staging.mkdir(exist_ok=True)
        return staging

    def stagings(self) -> list[Path]:
        """Return this node's staging folders on all disks, whether they exist or not."""
        return [self.staging, *map(self._staging_at, self._disks())]

    def _staging_at(self, place: str) -> Path:
        return self.root / place / STAGING / self.staging.name

    def further_disks(self) -> dict[str, str]:
        """Return the relative paths of the disks below the download folder, also of those that have no marker yet.

        Each comes with the message that says why it can't be used now, or with an empty string.
        """
        inside = self.root.resolve()
        disks = {}
        for place in sorted(self._mounted().union(self._disks())):
            try:
                with as_unavailable("storage.cannot_read"):
                    self.check_disk(place)
                    # A bind mount or a marked subfolder may have the same space as the folder above it.
                    if (inside / place).stat().st_dev != (inside / place).parent.stat().st_dev:
                        disks[place] = ""
            except Unavailable as error:
                disks[place] = error.message
        return disks

    def _mounted(self) -> set[str]:
        """Return the relative paths below the download folder at which something is mounted."""
        inside = self.root.resolve()
        return {stored_path(mount, inside) for mount in mounts_around(inside) if inside in mount.parents}

    def _disks(self, records: str = _DISKS) -> dict[str, list[str]]:
        """Return the marker ids of the further disks, by their path below the download folder."""
        disks: dict[str, list[str]] = {}
        with suppress(FileNotFoundError):
            for marker in filter(_ID.fullmatch, os.listdir(self.root / records)):
                place = os.fsdecode((self.root / records / marker).read_bytes())
                if not {"", ".."} & set(place.split("/")) and valid_path(place) == place:
                    disks.setdefault(place, []).append(marker)
        return disks

    def problem(self, *, after_error: bool = False) -> str:
        """Return why this node cannot download into the folder now; empty if it can. With `after_error`, also try to write."""
        try:
            self.make_staging()
            if not all(os.access(path, os.R_OK | os.W_OK | os.X_OK) for path in (self.root, self.staging)):
                if is_read_only(self.root):
                    return message("health.folder_read_only", folder=str(self.root))
                return message("health.folder_not_writable", folder=str(self.root))
            if disk_space(self.root).free == 0:
                return message("health.folder_full", folder=str(self.root))
            if after_error:
                self._try_writing()
        except Unavailable as error:
            return error.message
        except FileExistsError, NotADirectoryError:
            return message("health.not_a_folder", folder=str(self.root))
        except OSError as error:
            if is_disk_full(error):
                return message("health.folder_full", folder=str(self.root))
            return message("health.folder_unusable", folder=str(self.root), error=error.strerror or str(error))
        return self.doubt

    def _try_writing(self) -> None:
        """Raise `OSError` if a few new files don't fit. The free space shows neither a quota nor a lack of inodes."""
        with ExitStack() as files:
            for _ in range(_TRIAL_FILES):
                # These files have no names, so a crash leaves nothing behind.
                file = files.enter_context(tempfile.TemporaryFile(dir=self.staging))
                file.write(bytes(_TRIAL_BYTES))
                file.flush()


def mounts_around(folder: Path) -> set[Path]:
    """Return the mount points above, at and below a resolved path. They come from the system's table, so no disk starts."""
    mounts = (Path(mount.mountpoint) for mount in psutil.disk_partitions(all=True))
    return {mount for mount in mounts if mount.is_relative_to(folder) or folder.is_relative_to(mount)}


def _has_marker(place: Path, marker: str) -> bool:
    try:
        os.lstat(f"{place}/{FOLDER_MARKER}/{marker}")
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def _make_marker(place: Path) -> str:
    """Create a marker in the folder `place` unless it has one, and return the marker's id.

    Nodes that start together get the same id, because a folder can only be renamed onto one that is missing or empty.
    """
    marker = secrets.token_hex(8)
    new = place / f"{FOLDER_MARKER}-{marker}"
    new.mkdir()
    try:
        write_durably(new / marker, _TEXT)
        replace(new, place / FOLDER_MARKER)
        sync_path(new.parent)
    except OSError:
        remove(new)
        existing = place / FOLDER_MARKER
        found = sorted(filter(_ID.fullmatch, os.listdir(existing))) if existing.is_dir() else []
        if not found:
            raise
        return found[0]
    return marker


def _is_other_disk(above: Path, folder: Path) -> bool:
    """Return whether `folder` is on another mount than its parent `above`, so that files can't be renamed between them.

    Bind mounts have the same device number. They are detected by renaming a file that doesn't exist, because Linux refuses
    a rename between mounts before it looks for the file.
    """
    try:
        os.rename(above / f"{STAGING}-none", folder / f"{STAGING}-none")
    except OSError as error:
        if error.errno == errno.EXDEV:
            return True
    return above.stat().st_dev != folder.stat().st_dev


async def in_thread[T](error_code: str, work: Callable[..., T], *arguments: object) -> T:
    """Run a function in a thread, and convert its `OSError` to `Unavailable` with the message `error_code`.

    If cancelled, still wait for the function to end, because the caller's next step may close, delete or reuse its files.
    """

    def run() -> T:
        with as_unavailable(error_code):
            return work(*arguments)

    return await finish_in_thread(run, in_slot=False)


@contextmanager
def as_unavailable(error_code: str) -> Iterator[None]:
    """Convert system errors to `Unavailable` with the message `error_code`."""
    try:
        yield
    except OSError as error:
        raise unavailable(error_code, error) from error


def unavailable(error_code: str, error: OSError) -> Unavailable:
    """Return an `Unavailable` with the message `error_code`, which names the system error and its file.

    The errors for which the user has a remedy have messages of their own, which name it.
    """
    if is_in_use(error):
        return Unavailable("storage.in_use", path=error.filename)
    path = error.filename2 or error.filename  # The target of a rename says more than its hidden source.
    where = f" ({path})" if path else ""
    return Unavailable(_WITH_ADVICE.get(error.errno, error_code), error=f"{error.strerror or error}{where}")
