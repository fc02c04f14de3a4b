"""Publish staged files: choose their paths, write their manifests, then rename them. Blocking.

The manifest lists all renames and is synced before the first one, so the remaining work is known after a power cut. A folder
is put together beside the staged files, and appears with all of them at once, unless they join an existing one.
"""

import errno
import functools
import itertools
import os
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path

from msgspec.structs import replace

from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import InvalidInput, NotFound, Unavailable
from ariacluster.domain.file_names import (
    STAGING,
    distinct_namer,
    is_staging,
    numbered,
    portable_name,
    portable_paths,
    split_path,
)
from ariacluster.domain.name_conflicts import Naming
from ariacluster.host.files import (
    delete,
    inherited_permissions,
    lstat,
    mark_as_downloaded,
    move_new,
    open_no_link,
    read_at,
    set_owner,
    sync_path,
)
from ariacluster.host.files import replace as replace_file
from ariacluster.host.paths import is_valid_name, stored_path, valid_path
from ariacluster_node.storage.download_folder import DownloadFolder, as_unavailable, unavailable
from ariacluster_node.storage.interface import BLOCK_BYTES, DIGEST_BYTES, ManifestFile
from ariacluster_node.storage.manifests import Fate, Manifest, Manifests, Move, Owner, without_claims
from ariacluster_node.storage.safe_paths import (
    WriteGuard,
    fingerprint_of,
    is_unchanged,
    missing_folders,
    open_regular,
    parts_of,
    remove,
    rename_or_copy,
    wait_for_new_ctime,
)
from ariacluster_node.storage.transfer import block_digests

SetPermissions = Callable[[Path], None]

_BAD_NAME = {errno.EINVAL, errno.ENOENT, errno.EILSEQ}
"""Errors of file systems that refuse a name."""

MAX_QUICK_COPY_BYTES = 100_000_000
"""The most bytes that publishing should copy while other downloads wait. A hard disk needs about a second for them."""

MADE_FOR_GROUP = "group"
"""The owner attribute (`host.files.set_owner`) of folders that were created for a group, and may be deleted with it."""


class Publisher:
    """Chooses the paths for finished downloads and copies in one download folder, and renames the files into place."""

    def __init__(self, folder: DownloadFolder, manifests: Manifests) -> None:
        self._root = folder.root
        self._folder = folder
        self._manifests = manifests
        self._ignores_case = functools.cache(lambda disk: os.path.exists(disk + STAGING.upper()))
        self.folders_lock = threading.RLock()
        """Keeps a folder from being removed as empty between its creation and its first file."""

    def plan(self, manifest: Manifest, staged: Mapping[int, Path], scratch: Path, reserved: set[str]) -> Manifest:
        """Choose the paths for the `staged` files (by number), and return the manifest with these paths and their renames.

        If the manifest has paths already, this is a repair, and each file gets its old path if that is free. `scratch` is a
        hidden folder of the task on the files' disk. `reserved` has the targets of the batch so far, and gets the new ones.
        Raises `OSError` and `Unavailable`.
        """
        files, dir, claim = list(manifest.files), "/".join(parts_of(manifest.dir)), self._manifests.next_stamp()
        units: dict[str, dict[int, str]] = {}
        """The files that each rename moves: by target path, then by file number, the rest of the file's path.

        The rest is an empty string if the target is the file itself.
        """
        if any(file.path for file in files):
            # A node of another system may share the folder, and have chosen the old paths.
            units = {valid_path(files[number - 1].path): {number: ""} for number in staged}
            # A repair never overwrites another file.
            naming = replace(manifest.naming, overwrites=False, merges=False, renames=True)
            manifest = replace(manifest, naming=naming)
        else:
            if dir and not (self._root / dir).is_dir():
                [dir] = local_paths([dir], scratch)
            for number, path in enumerate(local_paths([file.name for file in files], scratch), 1):
                top, slash, below = path.partition("/")
                units.setdefault(f"{dir}/{top}" if dir else top, {})[number] = slash + below
        if manifest.naming.merges:
            self._merge_into_existing_folders(units, manifest, reserved)
        moves = []
        for wanted, rests in units.items():
            tree = scratch / f"tree-{min(rests)}" if any(rests.values()) else None
            replaces = "" if tree or wanted in reserved else self.replaceable(wanted, manifest)
            target = wanted if replaces else self.free_path(wanted, reserved, manifest.naming)
            reserved.add(target)
            if tree:
                remove(tree)
            for number, rest in rests.items():
                set_owner(staged[number], manifest.id)
                mark_as_downloaded(staged[number])
                status = staged[number].lstat()
                checked(target + rest)
                files[number - 1] = replace(
                    files[number - 1],
                    modified=status.st_mtime_ns,
                    path=target + rest,
                    claim=claim,
                    fingerprint="",
                    is_borrowed=False,
                )
            sources = {number: stored_path(staged[number], self._root) for number in rests}
            moves.append(Move(target, sources, wanted, stored_path(tree, self._root) if tree else "", replaces))
        return replace(
            manifest,
            dir=dir,
            files=tuple(files),
            moves=tuple(moves),
            stamp=0,
            ignores_case=self.ignores_case(scratch),
        )

    def plan_borrowing(
        self, manifest: Manifest, fingerprint: str, scratch: Path, reserved: set[str]
    ) -> Manifest | None:
        """Return the manifest with the file at the destination in place of its only one, if that still has this fingerprint.

        The file must be the user's, or have been left by a removed task. See `plan` for the other arguments.
        """
        [file] = manifest.files
        path = "/".join((*parts_of(manifest.dir), file.name))
        try:
            status = lstat(self._root / checked(path))
        except OSError, Unavailable:
            return None
        owners = self._manifests.owners_of(path)
        is_taken = path in reserved or any(owner.fate is not Fate.GONE for owner in owners)
        if is_taken or fingerprint_of(status) != fingerprint:
            return None
        reserved.add(path)
        # The row of a removed task keeps its claim, because it knows whether the file may be offered to others.
        is_as_left = bool(owners) and is_unchanged(status, owners[0].file.size, owners[0].file.modified)
        claim = owners[0].file.claim if is_as_left else self._manifests.next_stamp()
        file = replace(
            file, path=path, modified=status.st_mtime_ns, claim=claim, fingerprint=fingerprint, is_borrowed=True
        )
        return replace(manifest, files=(file,), ignores_case=self.ignores_case(scratch))

    def _merge_into_existing_folders(
        self, units: dict[str, dict[int, str]], manifest: Manifest, reserved: set[str]
    ) -> None:
        """Replace the rename of a folder in `units` by one for each file, if the files can join an existing folder."""
        for top in list(units):
            single = {top + rest: {number: ""} for number, rest in units[top].items()}
            # A single file appears atomically anyway, and another node may be creating its folder right now.
            joins = len(single) == 1 or top in reserved or os.path.lexists(self._root / top)
            if joins and all(self._is_available(path, manifest, reserved) for path in single):
                del units[top]
                units |= single

    def ignores_case(self, scratch: Path) -> bool:
        """Return whether the disk of a folder below a staging folder is case-insensitive."""
        return self._ignores_case(os.fspath(scratch).rpartition(STAGING)[0])

    def publish_all(self, planned: Sequence[Manifest]) -> list[Manifest | Unavailable]:
        """Save the planned manifests and run their renames. Return each finished manifest or its error.

        Each step is done for the whole batch, so that the manifests share the fsyncs. A manifest may be one that an earlier
        try has left unfinished. Paths can still change, so only those in the results are final. Raises `Unavailable` if the
        whole batch fails.
        """
        with as_unavailable("storage.cannot_write"):
            self._manifests.save(planned)  # A retry saves again, too, because the first fsync may have failed.
            changed: set[Path] = set()
            # Prepare each destination only once, because most files go to the same folder.
            prepare = functools.cache(functools.partial(self.prepare, changed))
            with self.folders_lock, closing(WriteGuard()) as guard:
                results = [attempt("storage.cannot_publish", self._run, plan, prepare, guard) for plan in planned]
            for folder in changed:
                with suppress(FileNotFoundError):  # Somebody has already moved the folder away.
                    sync_path(folder)
            self._manifests.save([result for result in results if isinstance(result, Manifest)])
        return results

    def finish(self, manifest: Manifest) -> Manifest:
        """Run the renames of one planned manifest, and return it with its final paths. Raises `Unavailable`."""
        [result] = self.publish_all([manifest])
        if isinstance(result, Unavailable):
            raise result
        return result

    def abandon(self, manifest: Manifest) -> None:
        """Give up the renames that are left, before their staged files are deleted or replaced. Raises `OSError`."""
        left = {number for move in manifest.moves if not self._has_appeared(move) for number in move.staged}
        manifest = without_claims(manifest, left)
        if any(file.claim for file in manifest.files):
            self._manifests.save([replace(manifest, moves=(), downloader="")])
        else:
            self._manifests.forget([manifest.id])

    def prepare(self, changed: set[Path], dir: str, is_for_group: bool) -> SetPermissions | None:
        """Create the destination folder `dir`, and return the function that gives files its permissions, if they need that.

        The folders that must be synced afterwards are added to `changed`.
        """
        self._folder.before_publishing(dir)
        made = missing_folders(self._root, dir)  # This also rejects a symlink that has appeared since the plan.
        for path in made:
            (self._root / path).mkdir(exist_ok=True)
            if is_for_group:
                set_owner(self._root / path, MADE_FOR_GROUP)
        changed.update(self._root / path for path in (dir, *(new.rpartition("/")[0] for new in made)))
        return inherited_permissions(self._root / dir, self._root)

    def _run(
        self, manifest: Manifest, prepare: Callable[[str, bool], SetPermissions | None], guard: WriteGuard
    ) -> Manifest:
        """Run the renames of one manifest, and return it with the final paths and fingerprints. Roll back after an error."""
        if manifest.stamp:  # In a retry, the staged files may only seem to be gone because their disk is unmounted.
            self._folder.check_disk(manifest.dir)
        files, moves = list(manifest.files), list(manifest.moves)
        try:
            for index, move in enumerate(moves):
                is_retry, is_pending = bool(manifest.stamp), self._is_pending(move)
                if not (is_retry or is_pending):
                    raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), min(move.staged.values()))
                set_permissions = prepare(checked(move.target).rpartition("/")[0], False)
                if is_retry and (self._has_appeared(move) or self._was_edited_elsewhere(move, files)):
                    # The file gets no fingerprint, because a user may have edited it since the first try.
                    if is_pending:
                        delete(self._staged(min(move.staged.values())))
                    continue
                source = self._assemble(move, {number: files[number - 1].path for number in move.staged})
                if set_permissions:
                    set_permissions(source)
                while (ctimes := self._put(manifest.dir, source, moves[index], files, is_retry, guard)) is None:
                    is_retry, taken = False, moves[index].target
                    target = self.free_path(checked(move.wanted), set(), manifest.naming)
                    for number in move.staged:
                        path = checked(target + files[number - 1].path[len(taken) :])
                        files[number - 1] = replace(files[number - 1], path=path, claim=self._manifests.next_stamp())
                    moves[index] = replace(move, target=target, replaces="")
                    self._manifests.save([replace(manifest, files=tuple(files), moves=tuple(moves))])
                claim = self._manifests.next_stamp()  # Another file may have claimed the path since the plan.
                for number in move.staged:
                    files[number - 1] = self._placed(files[number - 1], claim, ctimes.get(number), guard)
        except OSError, Unavailable:
            with suppress(OSError, Unavailable):
                self._roll_back(replace(manifest, files=tuple(files), moves=tuple(moves)))
            raise
        return replace(manifest, files=tuple(files), moves=())

    def _put(
        self, dir: str, source: Path, move: Move, files: Sequence[ManifestFile], is_retry: bool, guard: WriteGuard
    ) -> dict[int, int] | None:
        """Rename a file or folder to the move's target, and return None if that name is taken.

        Otherwise return the change times of the folder's files, see `_ctimes_in_tree`.
        """
        target = self._root / move.target
        ctimes: dict[int, int] = {}

        def rename(path: Path) -> bool:
            is_copy = path != source
            if is_copy and sum(files[number - 1].size for number in move.staged) > MAX_QUICK_COPY_BYTES:
                # This copy has held up other downloads. Register `dir` as a disk of its own, so that later downloads are
                # copied there in the background.
                with suppress(OSError):
                    self._folder.add_disk(dir)
            ctimes.update(_ctimes_in_tree(path, move, files))
            if not all(files[number - 1].is_small for number in move.staged):
                if move.tree:
                    wait_for_new_ctime(max(ctimes.values(), default=0))
                else:
                    guard.hold(path)
            has_replaced = bool(move.replaces) and self._overwrite(path, move)
            return has_replaced or move_new(path, target, reserved=is_retry)

        return ctimes if rename_or_copy(source, target, rename) else None

    def _is_available(self, path: str, manifest: Manifest, reserved: set[str]) -> bool:
        """Return whether a file of the manifest can get exactly this path."""
        try:
            missing_folders(self._root, path.rpartition("/")[0])
        except Unavailable:
            return False
        return path not in reserved and (
            not os.path.lexists(self._root / path) or bool(self.replaceable(path, manifest))
        )

    def replaceable(self, path: str, manifest: Manifest, own_name: str = "") -> str:
        """Return the fingerprint of the file at `path` if a file of the manifest may overwrite it, or else an empty string.

        The existing file must be as the last check has found it, see `StoredFiles.check_in_the_way`. For a group,
        `own_name` is the name of the new file.
        """
        owners = self._manifests.owners_of(path) if os.path.lexists(self._root / path) else []
        if owners and _may_replace(manifest, own_name, owners) and self.has_its_bytes(owners[0].file):
            return owners[0].file.fingerprint
        return ""

    def has_its_bytes(self, file: ManifestFile) -> bool:
        """Return whether this program has written the file, and its last check, which is still valid, found the same bytes.

        Unlike `is_as_written`, this accepts another modification time, as after an edit that was undone.
        """
        status = self._status_as_checked(file)
        return status is not None and (file.is_hashed or is_unchanged(status, file.size, file.modified))

    def is_as_written(self, file: ManifestFile) -> bool:
        """Return whether this program has written the file, and nobody has touched it since its last check."""
        status = self._status_as_checked(file)
        return status is not None and is_unchanged(status, file.size, file.modified)

    def _status_as_checked(self, file: ManifestFile) -> os.stat_result | None:
        """Return the status of a file that this program has written, if it still has its fingerprint."""
        if file.is_borrowed or file.is_doubted:
            return None
        try:
            status = lstat(self._root / file.path)
        except FileNotFoundError, NotADirectoryError:
            return None
        if fingerprint_of(status) != file.fingerprint or (file.is_small and self._differs(file)):
            return None
        return status

    def _differs(self, file: ManifestFile) -> bool:
        """Read the file, and return whether it is missing or has other bytes than its row says."""
        with (
            suppress(FileNotFoundError, NotADirectoryError, NotFound),
            open(open_regular(self._root, file.path), "rb", 0) as opened,
        ):
            return not has_content(opened.fileno(), file)
        return True

    def _overwrite(self, source: Path, move: Move) -> bool:
        """Replace the target, unless it has changed since the plan, which may be from before a crash."""
        with suppress(FileNotFoundError):
            if fingerprint_of(lstat(self._root / move.target)) == move.replaces:
                replace_file(source, self._root / move.target)
                return True
        return False

    def _placed(self, file: ManifestFile, claim: int, ctime_ns: int | None, guard: WriteGuard) -> ManifestFile:
        """Return the row with its new claim and the fingerprint after its rename; unchanged if the file was already edited.

        `ctime_ns` is the change time that the file must still have, or None if the rename has changed it. A large file
        then gets a fingerprint only if the `guard` has held it.
        """
        with suppress(FileNotFoundError, NotADirectoryError):
            status = lstat(self._root / file.path)
            has_its_ctime = ctime_ns is None or status.st_ctime_ns == ctime_ns
            if has_its_ctime and (status.st_size, status.st_mtime_ns) == (file.size, file.modified):
                needs_guard = ctime_ns is None and not file.is_small
                fingerprint = guard.fingerprint(status) if needs_guard else fingerprint_of(status)
                return replace(file, claim=claim, fingerprint=fingerprint, is_doubted=False)
        return file

    def _assemble(self, move: Move, paths: Mapping[int, str]) -> Path:
        """Return the file or folder that a move renames. For a folder, first put its files together and sync it."""
        if not move.tree:
            return self._staged(min(move.staged.values()))
        tree = self._staged(move.tree)
        folders: set[Path] = set()
        for number, staged in move.staged.items():
            path = tree / checked(paths[number])[len(move.target) + 1 :]
            if path.parent not in folders:
                path.parent.mkdir(parents=True, exist_ok=True)
                folders.update(itertools.takewhile(lambda above: above != tree.parent, path.parents))
            if os.path.lexists(self._staged(staged)):
                replace_file(self._staged(staged), path)
        for folder in folders:
            sync_path(folder)
        return tree

    def _roll_back(self, manifest: Manifest) -> None:
        """Undo a failed publication if none of its files is visible yet, so that the next try may choose another `dir`."""
        if any(map(self._has_appeared, manifest.moves)):
            return
        for move in manifest.moves:
            if not move.tree:
                continue
            for number, staged in move.staged.items():
                with suppress(FileNotFoundError):
                    below = manifest.files[number - 1].path[len(move.target) + 1 :]
                    replace_file(self._staged(move.tree) / below, self._staged(staged))
        self.abandon(manifest)

    def _is_pending(self, move: Move) -> bool:
        """Return whether any file of the move is still in the staging folder."""
        return any(os.path.lexists(self._staged(path)) for path in (move.tree, *move.staged.values()) if path)

    def _has_appeared(self, move: Move) -> bool:
        """Return whether the move has reached its target.

        On some disks, a file is linked to its target before it is unlinked, so after a crash it may be in both places.
        """
        source = self._staged(min(move.staged.values()))
        return not self._is_pending(move) or _is_same_file(source, self._root / checked(move.target))

    def _was_edited_elsewhere(self, move: Move, files: Sequence[ManifestFile]) -> bool:
        """Return whether a crash has left a pending file in both places, and the user has moved and edited it since."""
        if move.tree:
            return False
        [(number, path)] = move.staged.items()
        status, file = lstat(self._staged(path)), files[number - 1]
        if status.st_nlink == 1:
            return False
        if not is_unchanged(status, file.size, file.modified):
            return True
        with open(open_no_link(self._staged(path), os.O_RDONLY), "rb", 0) as staged:
            return not has_content(staged.fileno(), file)

    def _staged(self, path: str) -> Path:
        """Return the full path of a staged file. Raises `Unavailable` unless the manifest's `path` is in a staging folder."""
        if (
            path.startswith("/")
            or ".." in (parts := path.split("/"))
            or STAGING not in parts
            or valid_path(path) != path
        ):
            raise Unavailable("storage.path_outside", path=repr(path[:200]))
        return self._root / path

    def free_path(self, wanted: str, reserved: set[str], naming: Naming) -> str:
        """Return `wanted` if that path is free, or else a numbered one such as `name.1.ext`.

        Raises `Unavailable` if it is taken and `naming` forbids renaming.
        """
        folder, slash, name = wanted.rpartition("/")
        names = itertools.chain((name,), (numbered(name, number) for number in itertools.count(1)))
        paths = (folder + slash + candidate for candidate in names if not is_staging(candidate))
        path = next(path for path in paths if path not in reserved and not os.path.lexists(self._root / path))
        if path != wanted and not naming.renames:
            raise Unavailable("storage.name_taken", path=wanted)
        return path


def _may_replace(manifest: Manifest, own_name: str, owners: Sequence[Owner]) -> bool:
    """Return whether a file of the manifest may take the place of an unchanged one with these owners."""
    writer, naming = owners[0], manifest.naming
    if writer.is_version_of(manifest, own_name):
        return True
    # Never overwrite the file of another attempt of the same task, because that attempt may have completed the task.
    if writer.head.task == manifest.task:
        return False
    # A copy that arrives late must not overwrite the file of a newer task.
    is_late = not manifest.downloader and writer.head.naming.added_at > naming.added_at
    if naming.overwrites and not is_late:
        return True
    if is_used_by_others(manifest, owners):
        return False
    if writer.fate is Fate.DELETED:
        return True
    return writer.is_left_to(manifest) and writer.predates_request_of(manifest)


def is_used_by_others(manifest: Manifest, owners: Sequence[Owner]) -> bool:
    """Return whether a file's `owners` include a task that is still in the list, other than the manifest's own."""
    return any(owner.fate is Fate.LISTED and owner.head.task != manifest.task for owner in owners)


def attempt[T](error_code: str, do: Callable[..., T], *arguments: object) -> T | Unavailable:
    """Call `do` for one item of a batch, and return its result, or its error instead of raising it.

    An `OSError` becomes an `Unavailable` with the message `error_code`.
    """
    try:
        return do(*arguments)
    except OSError as error:
        return unavailable(error_code, error)
    except Unavailable as error:
        return error


def local_paths(paths: Sequence[str], scratch: Path) -> list[str]:
    """Return a version of each path that the disk of the folder `scratch` accepts, and can tell apart from the others.

    Names stay as they are wherever possible, so they are tried out in `scratch`. A name that the disk refuses is replaced,
    as rclone does, and one that collides with another gets a number. A name that the system doesn't allow is never tried.
    """
    for path in paths:
        check_form(path)
    if portable_paths(paths) == list(paths):
        return list(paths)
    trial = scratch / "names"
    remove(trial)
    trial.mkdir()

    def accepted(name: str) -> str:
        if not is_valid_name(name):
            return portable_name(name)
        try:
            (trial / name).mkdir()
            is_kept = os.listdir(trial) == [name]  # FAT drops a dot at the end of a name.
            (trial / name).rmdir()
        except OSError as error:
            if error.errno not in _BAD_NAME:
                raise
            is_kept = False
        return name if is_kept else portable_name(name)

    def claim(path: str, is_folder: bool) -> bool:
        with suppress(FileExistsError):
            (trial / path).mkdir() if is_folder else (trial / path).touch(exist_ok=False)
            return True
        return False

    try:
        odd = {name: accepted(name) for path in paths for name in path.split("/") if portable_name(name) != name}
        return list(map(distinct_namer(lambda name: odd.get(name, name), claim), paths))
    finally:
        remove(trial)


def checked(path: str) -> str:
    """Return the path, or raise `Unavailable` if it is not a valid relative path for a file in this download folder."""
    check_form(path)
    if valid_path(path) != path:
        raise Unavailable("storage.path_outside", path=repr(path[:200]))
    return path


def check_form(path: str) -> None:
    """Raise `Unavailable` if the path is valid in no download folder, on any system."""
    try:
        split_path(path)
    except InvalidInput as error:
        raise Unavailable(error.message) from None


def has_content(descriptor: int, file: ManifestFile) -> bool:
    """Read an open file, and return whether it matches the row's digests, or else its checksum. True if the row has neither."""
    if file.is_hashed or not file.checksum:
        return block_digests(descriptor, file.size, 0, len(file.digests) // DIGEST_BYTES) == file.digests
    hashed, expected = start_hash(file.checksum, file.size)
    for start in range(0, file.size, BLOCK_BYTES):
        hashed.update(read_at(descriptor, BLOCK_BYTES, start))
    return hashed.hexdigest() == expected


def _ctimes_in_tree(tree: Path, move: Move, files: Sequence[ManifestFile]) -> dict[int, int]:
    """Return the change times (ns) of the files in a folder that is about to appear, by number. Empty for a single file.

    Renaming the folder keeps them, so they reveal an edit that comes before the last file has got its fingerprint.
    """
    if not move.tree:
        return {}
    ctimes = {}
    for number in move.staged:
        path = tree / files[number - 1].path.removeprefix(f"{move.target}/")
        with suppress(FileNotFoundError):  # A file that is lost must not keep the others from appearing.
            ctimes[number] = lstat(path).st_ctime_ns
    return ctimes


def _is_same_file(source: Path, target: Path) -> bool:
    try:
        return os.path.samestat(source.lstat(), target.lstat())
    except FileNotFoundError, NotADirectoryError:
        return False
