"""Read and write the node's own files: identity, membership, home networks, permitted links, and the state of a merge.

`membership.json` names the current cluster. Logs and pending imports of other clusters are leftovers and are removed.
"""

import asyncio
import os
import secrets
import shutil
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from ariacluster.client.local_nodes import TOKEN_FILE
from ariacluster.domain.errors import ConfigError, StartFailed
from ariacluster.host import files
from ariacluster_node.peers.mutual_tls import Identity, create_identity
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.storage.safe_paths import write_durably
from ariacluster_node.system.disk_reserve import is_disk_full, with_reserve

_PRIVATE_FILE = 0o600
_LOCK_FILE = "node.lock"
"""The file that a running node keeps locked. It contains that node's pid."""

_FORMAT = 6
"""Version of the data folder's format."""

_LOG_FILES = "log-" + "[0-9]" * 12
"""Glob pattern for the segment files of a Raft log.

Only these count as a log. A snapshot is no substitute, because it does not contain this node's vote.
"""


class PendingImport(msgspec.Struct, frozen=True, kw_only=True):
    """State that this node brings from the cluster `source` into the cluster `target` (ids), as chunks of a snapshot."""

    source: str
    target: str
    chunks: list[bytes]
    recovers: bool = False
    """Whether this node has created `target` to replace `source`."""


class Permission(NamedTuple):
    """The owner's permission for one task to download from servers on this machine, which is otherwise forbidden."""

    request: str
    """The digest of the task's request. The permission ends if the request is changed."""
    servers: tuple[str, ...]
    """The local servers (`host:port`) that the task may use."""


class _Versioned(msgspec.Struct, frozen=True):
    v: int


class _SavedIdentity(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    identity: Identity


class _SavedMembership(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    membership: Membership


class _LogMarker(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    cluster_id: str


class _SavedImport(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    pending_import: PendingImport


class _SavedPermissions(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    tasks: dict[str, Permission]


class _SavedServerKeys(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    servers: dict[str, ServerKeys]


class _SavedCode(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    code: str


class _SavedNames(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    names: list[str]


class _SavedHomes(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    networks: list[str]


class _SavedAddresses(msgspec.Struct, frozen=True, kw_only=True):
    v: int = _FORMAT
    addresses: dict[str, str]


class DataFolder:
    """The folder in which a node keeps its identity, its membership and its Raft log.

    Call `lock` first, because only one node may use the folder. Failures raise `StartFailed` with advice for the user.
    """

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self._lock: int | None = None

    async def lock(self) -> None:
        """Create the private folder if necessary, and reserve it for this process until `unlock` or the end of the process.

        Raises `ConfigError` for the folder of an older version, which stays as it is.
        """
        await asyncio.to_thread(self._acquire_lock)

    async def unlock(self) -> None:
        """Let another node use the folder. Idempotent."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            await asyncio.to_thread(os.close, lock)

    def holder(self) -> int | None:
        """Return the pid of the node that uses the folder: 0 if it is unknown, None if there is no such node.

        This blocks, takes the lock for a moment, and changes no file. Raises `OSError`.
        """
        try:
            lock = files.open_file(self.path / _LOCK_FILE, os.O_RDONLY)
        except FileNotFoundError:
            return None
        try:
            return None if files.try_lock(lock, shared=True) else _pid_in(lock)
        finally:
            os.close(lock)

    async def identity(self) -> Identity:
        """Return the node's permanent id (16 hex digits), key and certificate. The first call creates them."""
        return await asyncio.to_thread(self._identity)

    async def membership(self) -> Membership | None:
        """Return the cluster that was saved last; None on a fresh node."""
        saved = await asyncio.to_thread(self._load, "membership.json", _SavedMembership)
        return saved.membership if saved else None

    async def save_membership(self, membership: Membership) -> None:
        """Save this node's membership. It is on the disk when this returns."""
        await asyncio.to_thread(self._save, "membership.json", _SavedMembership(membership=membership))

    async def former_cluster_names(self) -> list[str]:
        """Return the cluster names that this node has given up by joining. Its settings may still have one of them."""
        saved = await asyncio.to_thread(self._load_if_intact, "former-cluster-names.json", _SavedNames)
        return saved.names if saved else []

    async def add_former_cluster_name(self, name: str) -> None:
        """Add a name to `former_cluster_names`. It is on the disk when this returns."""
        names = sorted({name, *await self.former_cluster_names()})
        await asyncio.to_thread(self._save, "former-cluster-names.json", _SavedNames(names=names))

    async def permissions(self) -> dict[str, Permission]:
        """Return, by task id, which servers on this machine the owner has allowed each task to download from."""
        saved = await asyncio.to_thread(self._load, "owner-links.json", _SavedPermissions)
        return saved.tasks if saved else {}

    async def save_permissions(self, tasks: dict[str, Permission]) -> None:
        """Replace all saved permissions. They are on the disk when this returns."""
        await asyncio.to_thread(self._save, "owner-links.json", _SavedPermissions(tasks=tasks))

    async def save_owner_token(self, token: str) -> None:
        """Write the owner's token to a file, so that everybody who can read this folder is the owner. Raises `OSError`."""
        await asyncio.to_thread(self._write, self.path / TOKEN_FILE, token.encode())

    async def server_keys(self) -> dict[str, ServerKeys]:
        """Return the keys of SFTP servers that this node has learned without a leader. A missing or damaged file has none."""
        saved = await asyncio.to_thread(self._load_if_intact, "server-keys.json", _SavedServerKeys)
        return saved.servers if saved else {}

    async def save_server_keys(self, servers: dict[str, ServerKeys]) -> None:
        """Replace the saved keys of SFTP servers. They are on the disk when this returns."""
        await asyncio.to_thread(self._save, "server-keys.json", _SavedServerKeys(servers=servers))

    async def code(self) -> str:
        """Return the code with which this node waits to be allowed into a cluster; empty if none is saved."""
        saved = await asyncio.to_thread(self._load_if_intact, "code.json", _SavedCode)
        return saved.code if saved else ""

    async def save_code(self, code: str) -> None:
        """Replace the saved code. It is on the disk when this returns."""
        await asyncio.to_thread(self._save, "code.json", _SavedCode(code=code))

    async def home_networks(self) -> list[str]:
        """Return the names of a laptop's home networks. A missing or damaged file names none."""
        saved = await asyncio.to_thread(self._load_if_intact, "home-networks.json", _SavedHomes)
        return saved.networks if saved else []

    async def save_home_networks(self, names: list[str]) -> None:
        """Replace the saved names of a laptop's home networks. They are on the disk when this returns."""
        await asyncio.to_thread(self._save, "home-networks.json", _SavedHomes(networks=names))

    async def known_addresses(self, secret_name: str) -> dict[str, str]:
        """Return the client addresses that have logged in with this secret before; see `GuessLimit`.

        The result is empty if the file is missing or damaged.
        """
        saved = await asyncio.to_thread(self._load_if_intact, f"known-addresses-{secret_name}.json", _SavedAddresses)
        return saved.addresses if saved else {}

    async def save_known_addresses(self, secret_name: str, addresses: dict[str, str]) -> None:
        """Replace the saved client addresses that have logged in with this secret. They are on the disk when this returns."""
        await asyncio.to_thread(self._save, f"known-addresses-{secret_name}.json", _SavedAddresses(addresses=addresses))

    async def record_log(self, cluster_id: str) -> None:
        """Durably record that this node has a log. Call this before it can become a voter."""
        await asyncio.to_thread(self._record_log, cluster_id)

    async def check_log(self, membership: Membership | None) -> None:
        """Raise `StartFailed` if the log or its membership is missing. A node that lost its log could vote twice."""
        await asyncio.to_thread(self._check_log, membership)

    def log_folder(self, cluster_id: str) -> Path:
        """Return the folder of that cluster's log."""
        return self.path / "raft" / cluster_id

    def local_changes_path(self, cluster_id: str) -> Path:
        """Return the file with the changes that this node has yet to hand over to that cluster."""
        return self.path / f"local-changes-{cluster_id}.sqlite"

    async def save_pending_import(self, pending_import: PendingImport) -> None:
        """Durably save the state to import into another cluster. It applies once that cluster's membership is saved."""
        await asyncio.to_thread(self._save_pending_import, pending_import)

    async def pending_import(self, target: str) -> PendingImport | None:
        """Return the state that is still to be imported into that cluster, if any."""
        return await asyncio.to_thread(self._load_pending_import, target)

    async def drop_pending_import(self) -> None:
        """Remove the pending import after it was committed. Idempotent."""
        await asyncio.to_thread(self._drop_pending_import, None)

    async def tidy(self, cluster_id: str) -> None:
        """Delete the Raft logs, pending imports and local changes of all clusters but `cluster_id`."""
        await asyncio.to_thread(self._tidy, cluster_id)

    def _acquire_lock(self) -> None:
        if self._lock is not None:
            return
        if os.access(self.path / "identity.json", os.R_OK):
            self._load("identity.json", _Versioned)  # Check the format first, because locking writes to the folder.
        try:
            files.private_folder(self.path)
            lock = files.open_file(self.path / _LOCK_FILE, os.O_RDWR | os.O_CREAT, _PRIVATE_FILE)
        except OSError as error:
            raise StartFailed(
                f"The data folder {self.path} cannot be used: {error.strerror or error}. "
                "Change its permissions or give another folder with --data."
            ) from error
        try:
            if not files.try_lock(lock):
                pid = _pid_in(lock) or "unknown"
                os.close(lock)
                raise StartFailed(
                    f"The data folder {self.path} is in use by another node (pid {pid}). "
                    "Stop that node or give this one its own folder with --data."
                )
            os.ftruncate(lock, 0)
            os.write(lock, str(os.getpid()).encode())
        except OSError as error:
            if not is_disk_full(error):  # The lock works without the pid in it.
                os.close(lock)
                raise StartFailed(
                    f"The data folder {self.path} cannot be locked: {error.strerror or error}."
                ) from error
        self._lock = lock

    def _identity(self) -> Identity:
        saved = self._load("identity.json", _SavedIdentity)
        if saved is None:
            saved = _SavedIdentity(identity=create_identity(secrets.token_hex(8)))
            self._save("identity.json", saved)
        try:
            saved.identity.load_key()
        except ValueError as error:
            raise _damaged(self.path / "identity.json", "id, key and certificate don't match") from error
        return saved.identity

    def _record_log(self, cluster_id: str) -> None:
        if self._load("log.json", _LogMarker) != (marker := _LogMarker(cluster_id=cluster_id)):
            self._save("log.json", marker)

    def _check_log(self, membership: Membership | None) -> None:
        if membership is None:
            if segment := next((self.path / "raft").glob(f"*/{_LOG_FILES}"), None):
                raise StartFailed(
                    f"{segment.parent} holds the log of a cluster, but {self.path / 'membership.json'} is missing. Restore "
                    "that file, or start with an empty data folder."
                )
            return
        folder = self.log_folder(membership.cluster_id)
        has_log = any(path.stat().st_size > 0 for path in folder.glob(_LOG_FILES))
        marker = self._load("log.json", _LogMarker)
        if marker is not None and marker.cluster_id == membership.cluster_id and not has_log:
            raise StartFailed(
                f"The log of this node in {folder} is gone, so it must not come back "
                "under its old id. Restore the folder, or start with an empty data folder and remove the old node with "
                "`ariacluster node rm`."
            )

    def _save_pending_import(self, pending_import: PendingImport) -> None:
        path = self._pending_import_path(pending_import.target)
        try:
            write_durably(path, msgspec.msgpack.encode(_SavedImport(pending_import=pending_import)), mode=_PRIVATE_FILE)
        except OSError as error:
            raise StartFailed(f"{path} cannot be written: {error.strerror or error}. Make room.") from error

    def _load_pending_import(self, target: str) -> PendingImport | None:
        path = self._pending_import_path(target)
        try:
            saved = msgspec.msgpack.decode(path.read_bytes(), type=_SavedImport).pending_import
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StartFailed(f"{path} cannot be read: {error.strerror or error}.") from error
        except ValueError as error:
            raise _damaged(path, "not what this program writes") from error
        return saved if saved.target == target else None

    def _tidy(self, cluster_id: str) -> None:
        for folder in (self.path / "raft").glob("*"):
            if folder.name != cluster_id:
                shutil.rmtree(folder, ignore_errors=True)
        self._drop_pending_import(cluster_id)
        for path in self.path.glob("local-changes-*"):
            # Compare only the start of the name, because SQLite keeps a second file beside the database.
            if not path.name.startswith(self.local_changes_path(cluster_id).name):
                path.unlink(missing_ok=True)

    def _pending_import_path(self, target: str) -> Path:
        """Return the file with the state that is to be imported into the cluster `target`.

        Each cluster has its own, so that an import for the next cluster does not replace the import for the current one.
        """
        return self.path / f"pending-import-{target}"

    def _drop_pending_import(self, keep: str | None) -> None:
        for path in self.path.glob("pending-import-*"):
            if keep is None or path != self._pending_import_path(keep):
                path.unlink(missing_ok=True)

    def _load_if_intact[Saved: msgspec.Struct](self, name: str, type: type[Saved]) -> Saved | None:
        """Load a file that the node can do without. Returns None if it is missing or damaged."""
        try:
            return self._load(name, type)
        except StartFailed:
            return None

    def _load[Saved: msgspec.Struct](self, name: str, type: type[Saved]) -> Saved | None:
        path = self.path / name
        try:
            data = path.read_bytes()
            version = msgspec.json.decode(data, type=_Versioned).v
            if version > _FORMAT:
                raise StartFailed(f"{path} was written by a newer Aria Cluster (format {version}); run that one.")
            if version < _FORMAT:
                raise ConfigError(
                    f"The data folder {self.path} is from an older Aria Cluster, so rename it and start again: "
                    "your downloaded files stay, but the node starts without its downloads, settings and cluster."
                )
            return msgspec.json.decode(data, type=type)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StartFailed(f"{path} cannot be read: {error.strerror or error}.") from error
        except ValueError as error:  # The decoding errors of msgspec are `ValueError`s, too.
            raise _damaged(path, "not what this program writes") from error

    def _write(self, path: Path, data: bytes) -> None:
        with_reserve(self.path, partial(write_durably, path, data, mode=_PRIVATE_FILE))

    def _save(self, name: str, value: msgspec.Struct) -> None:
        path = self.path / name
        try:
            self._write(path, msgspec.json.format(msgspec.json.encode(value)))
        except OSError as error:
            raise StartFailed(
                f"{path} cannot be written: {error.strerror or error}. Make room or change the permissions."
            ) from error


def _pid_in(lock: int) -> int:
    text = files.read_at(lock, 20, 0)
    return int(text) if text.isdigit() else 0


def _damaged(path: Path, how: str) -> StartFailed:
    return StartFailed(
        f"{path} is damaged ({how}). Restore it from a backup, or move the data folder away to start as a new node."
    )
