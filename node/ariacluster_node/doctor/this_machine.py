"""Check this machine: its aria2c, its data folder, download folder and Hugging Face cache, and its ports."""

import asyncio
import contextlib
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import psutil

from ariacluster.domain.errors import ConfigError, StartFailed
from ariacluster.domain.file_names import STAGING
from ariacluster.domain.member import UNKNOWN_FREE
from ariacluster.domain.settings import MIN_FREE
from ariacluster.messages import to_text
from ariacluster.node_settings import Settings
from ariacluster.units import format_size
from ariacluster_node.aria2.binary import locate
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.doctor.finding import Finding, join_names, ok, problem, warning
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.storage.download_folder import SAVED_FILE, TASK_ID, Marker
from ariacluster_node.system import listening_sockets
from ariacluster_node.system.disk_space import disk_space

ARIA2 = "aria2c"

_VERSION_TIMEOUT_S = 3.0

REQUIRED_FEATURES = {"HTTPS": "https downloads", "BitTorrent": "torrents and magnet links", "Metalink": "metalinks"}
"""Features as `aria2c --version` names them, and the downloads that need them."""

INSTALL_ARIA2 = (
    "Install another build of aria2 1.37: `apt install aria2` on Debian 13 or Ubuntu 24.04, `brew install aria2` on macOS, "
    "`winget install aria2.aria2` on Windows, otherwise `conda install -c conda-forge aria2`. "
    "If it is not on the node's PATH, name it with --aria2c."
)


class Aria2(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about the aria2c that a node would use."""

    path: Path = Path()
    version: str = ""
    features: tuple[str, ...] = ()
    version_problem: str = ""
    """Why this version is not good enough; empty if it is."""
    error: str = ""
    """Why no usable program was found; empty if one was."""


async def inspect_aria2(configured: Path | None) -> Aria2:
    """Find aria2c as a node does, and ask it for its version and features. `configured` is the path of `--aria2c`."""
    try:
        program = await locate(configured)
    except StartFailed as error:
        return Aria2(error=error.detail)
    features = parse_features(await _run_version(program.path))
    return Aria2(path=program.path, version=program.version, features=features, version_problem=program.lacks)


def parse_features(output: str) -> tuple[str, ...]:
    """Return the enabled features in the output of `aria2c --version`."""
    for line in output.splitlines():
        title, _, features = line.partition(":")
        if title == "Enabled Features":
            return tuple(feature.strip() for feature in features.split(","))
    return ()


def evaluate_aria2(aria2: Aria2) -> list[Finding]:
    """Report whether aria2c is missing, lacks features, or is too old."""
    if aria2.error:
        return [problem(ARIA2, aria2.error, "Or set the path of another aria2c with --aria2c.")]
    program = f"{aria2.path} is aria2 {aria2.version}"
    missing = [feature for feature in REQUIRED_FEATURES if feature not in aria2.features]
    if missing:
        failing = join_names(REQUIRED_FEATURES[feature] for feature in missing)
        return [
            warning(
                ARIA2,
                f"{program}, built without {join_names(missing)}: {failing} fail on this machine.",
                "Install a build with all features, or set the path of another aria2c with --aria2c.",
            )
        ]
    if aria2.version_problem:
        return [warning(ARIA2, f"{aria2.path}: {aria2.version_problem}", INSTALL_ARIA2)]
    return [ok(ARIA2, f"{program}, with {join_names(REQUIRED_FEATURES)}.")]


async def _run_version(path: Path) -> str:
    process = await asyncio.create_subprocess_exec(
        path, "--no-conf", "--version", stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    try:
        output, _ = await asyncio.wait_for(process.communicate(), _VERSION_TIMEOUT_S)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return output.decode(errors="replace")


DATA = "data folder"
DOWNLOADS = "downloads"
HF_CACHE = "hf cache"

LOW_SPACE = 5 * MIN_FREE
"""Warn below this number of free bytes. The node stops taking tasks at `MIN_FREE`."""

ABANDONED_DAYS = 30
"""Age from which the doctor warns about another node's partial downloads in a shared download folder.

Only that node or its successor continues them, so they stay forever if it is gone.
"""


class Folder(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a folder that a node needs. For a missing folder, they are those of its nearest existing parent."""

    path: Path
    exists: bool = False
    is_folder: bool = True
    writable: bool = True
    free: int = 0
    """Bytes that are available to this user."""
    error: str = ""
    """Why the folder can't be inspected; empty if it can."""


class Lock(msgspec.Struct, frozen=True):
    """The lock of a running node on its data folder. `pid` is None if it is unknown."""

    pid: int | None


class DataFolderInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a node's data folder, and about the node that it belongs to."""

    folder: Folder
    lock: Lock | None = None
    node_id: str = ""
    membership: Membership | None = None
    former_cluster_names: tuple[str, ...] = ()
    damage: str = ""
    """The error with which a node would refuse to start; empty if there is none."""
    is_outdated: bool = False
    """True if the damage is only that an older version has written the folder, so that a backup would not help."""


class DownloadFolder(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a node's download folder."""

    folder: Folder
    same_disk: bool = True
    """Whether the staging folder is on the same file system, so that finished files can be renamed into place."""
    replaced: str = ""
    """A message that says why this is not the folder that the node used before; empty if it is."""
    replaced_advice: str = ""
    """A message that says what to do if the folder was replaced on purpose."""
    abandoned: tuple[str, ...] = ()
    """The ids of the nodes whose partial downloads have not changed for `ABANDONED_DAYS`."""
    is_copy: bool = False
    """Whether the folder has received its own id, because it was a copy of another node's."""
    used_by: frozenset[str] = frozenset()
    """The ids of the nodes that have a staging folder in it. A copy has those of the original, too."""
    shared_with: frozenset[str] = frozenset()
    """The ids of the nodes that have been seen to share it."""


async def inspect_data(path: Path) -> DataFolderInfo:
    """Read a node's identity, membership and lock from its data folder, and check its Raft log."""
    folder = await asyncio.to_thread(_inspect_folder, path)
    if not folder.exists or not folder.is_folder or folder.error:
        return DataFolderInfo(folder=folder)
    data_folder, node_id, membership = DataFolder(path), "", None
    try:
        lock = await asyncio.to_thread(_inspect_lock, data_folder)
        if await asyncio.to_thread((path / "identity.json").exists):  # `identity()` would create a missing file.
            node_id = (await data_folder.identity()).node_id
        membership = await data_folder.membership()
        await data_folder.check_log(membership)
        former_names = tuple(await data_folder.former_cluster_names())
    except ConfigError as error:
        return DataFolderInfo(folder=folder, damage=error.detail, is_outdated=True)
    except StartFailed as error:
        return DataFolderInfo(folder=folder, node_id=node_id, membership=membership, damage=error.detail)
    except OSError as error:
        reason = f"{error.strerror or error} ({error.filename})"
        return DataFolderInfo(folder=msgspec.structs.replace(folder, error=reason), node_id=node_id)
    return DataFolderInfo(
        folder=folder, lock=lock, node_id=node_id, membership=membership, former_cluster_names=former_names
    )


def evaluate_data(data: DataFolderInfo, cluster: str) -> list[Finding]:
    """Report whether a node could start with this data folder. `cluster` is the cluster name in the settings."""
    folder = data.folder
    if unusable := _evaluate_folder(DATA, "data folder", "--data", folder):
        return [unusable]
    if data.is_outdated:
        return [problem(DATA, data.damage, "")]
    if data.damage:
        return [
            problem(
                DATA, data.damage, "Restore this node's own data from a backup. Your downloads are stored elsewhere."
            )
        ]
    if data.membership is not None and data.membership.cluster_name != cluster:
        actual = data.membership.cluster_name
        return [
            problem(
                DATA,
                f"{folder.path} belongs to the cluster {actual!r}, not to {cluster!r}.",
                f"Start the node with --cluster {actual}, or with another --data.",
            )
        ]
    if data.membership is not None:
        state = f"belongs to the cluster {data.membership.cluster_name!r} ({data.membership.cluster_id})"
    elif folder.exists:
        state = "belongs to no cluster yet"
    else:
        state = "will be created at the first start"
    if data.lock is not None:
        state += f"; a running node uses it (pid {data.lock.pid})" if data.lock.pid else "; a running node uses it"
    if folder.free < MIN_FREE:
        return [
            warning(
                DATA,
                f"{folder.path} {state}. Its disk has only {format_size(folder.free)} free.",
                "Free some disk space: a node that can't write its log stops.",
            )
        ]
    return [ok(DATA, f"{folder.path} {state}.")]


async def inspect_downloads(path: Path, data: Path) -> DownloadFolder:
    """Collect the facts about the download folder at `path`. `data` is the node's data folder."""
    return await asyncio.to_thread(_inspect_downloads, path, data)


def evaluate_downloads(downloads: DownloadFolder, own_id: str) -> list[Finding]:
    """Report whether the download folder is usable and has room, and warn about other nodes' abandoned downloads."""
    folder = downloads.folder
    if downloads.replaced:
        return [problem(DOWNLOADS, to_text(downloads.replaced), to_text(downloads.replaced_advice))]
    if unusable := _evaluate_folder(DOWNLOADS, "download folder", "--dir", folder):
        return [unusable]
    if not downloads.same_disk:
        return [
            problem(
                DOWNLOADS,
                f"{folder.path / STAGING} is a link or on another disk than {folder.path}, so no download can be completed.",
                f"Stop the nodes that use it, move {STAGING} away, and delete {SAVED_FILE} in their data folders.",
            )
        ]
    space = f"{folder.path} has {format_size(folder.free)} free"
    if folder.free == UNKNOWN_FREE:
        space = f"{folder.path} is on a disk that doesn't report its free space"
    if not folder.exists:
        space += " and will be created at the first start"
    if folder.free < MIN_FREE:
        return [
            problem(
                DOWNLOADS,
                f"{space}. With less than {format_size(MIN_FREE)} free, this node gets no downloads.",
                "Free some disk space, or choose another disk with --dir.",
            )
        ]
    if folder.free < LOW_SPACE:
        finding = warning(DOWNLOADS, f"{space}.", "Free some disk space soon, or choose another disk with --dir.")
    else:
        finding = ok(DOWNLOADS, f"{space}.")
    return [
        finding,
        *_evaluate_sharing(downloads, own_id),
        *(
            warning(
                DOWNLOADS,
                f"{folder.path / STAGING / node_id} has partial downloads of another node that are {ABANDONED_DAYS} days old.",
                "Delete this folder if that node no longer exists.",
            )
            for node_id in downloads.abandoned
            if node_id != own_id
        ),
    ]


def _evaluate_sharing(downloads: DownloadFolder, own_id: str) -> Iterator[Finding]:
    """Yield what is known about the other nodes that have used the download folder."""
    if downloads.is_copy:
        yield ok(DOWNLOADS, "It was copied from another node's download folder, and now counts as a folder of its own.")
    if downloads.shared_with:
        yield ok(DOWNLOADS, f"These nodes have been seen to share it: {', '.join(sorted(downloads.shared_with))}.")
    elif not downloads.is_copy and downloads.used_by - {own_id}:
        yield ok(
            DOWNLOADS,
            "Another node has used this folder, or the one from which it was copied. "
            "The two have not been seen to share it; they test that when both run this version.",
        )


async def inspect_hf_cache(path: Path | None) -> Folder | None:
    """Collect the facts about the Hugging Face cache; None if the node links no models into one."""
    return await asyncio.to_thread(_inspect_folder, path) if path else None


def evaluate_hf_cache(folder: Folder) -> list[Finding]:
    """Report whether the node can link models into the Hugging Face cache."""
    unusable = _evaluate_folder(HF_CACHE, "Hugging Face cache", "--hf-cache", folder)
    return [unusable or ok(HF_CACHE, f"Models are linked into {folder.path}.")]


def _evaluate_folder(check: str, kind: str, option: str, folder: Folder) -> Finding | None:
    """Return a problem if a node can't use the folder."""
    if folder.error:
        return problem(
            check,
            f"Can't read the {kind} {folder.path}: {folder.error}.",
            f"Run this command as the user that runs the node, or choose another folder with {option}.",
        )
    if not folder.is_folder:
        return problem(
            check,
            f"{folder.path} or one of its parents is a file, not a folder.",
            f"Move that file away, or choose another {kind} with {option}.",
        )
    if not folder.writable:
        return problem(
            check,
            f"This user can't {'write to' if folder.exists else 'create'} the {kind} {folder.path}.",
            f"Change the permissions, or choose another folder with {option}.",
        )
    return None


def _inspect_folder(path: Path) -> Folder:
    """Inspect the folder, or the nearest existing parent if it does not exist. Blocking."""
    try:
        existing = path
        while not os.path.lexists(existing) and existing != existing.parent:
            existing = existing.parent
        return Folder(
            path=path,
            exists=existing == path,
            is_folder=existing.is_dir(),
            writable=os.access(existing, os.R_OK | os.W_OK | os.X_OK),
            free=disk_space(existing).free,
        )
    except OSError as error:
        return Folder(path=path, error=str(error.strerror or error))


def _inspect_downloads(path: Path, data: Path) -> DownloadFolder:
    folder = _inspect_folder(path)
    same_disk = True
    abandoned: tuple[str, ...] = ()
    used_by = shared_with = frozenset[str]()
    if folder.exists and not folder.error:
        with contextlib.suppress(OSError):  # There may be no staging folder yet.
            staging = (path / STAGING).lstat()
            same_disk = stat.S_ISDIR(staging.st_mode) and staging.st_dev == path.stat().st_dev
            abandoned = tuple(sorted(node.name for node in (path / STAGING).iterdir() if _is_abandoned(node)))
            used_by = frozenset(filter(TASK_ID.fullmatch, os.listdir(path / STAGING)))  # Node ids have the same form.
    marker = Marker(path.absolute(), data / SAVED_FILE)
    replaced = ""
    with contextlib.suppress(OSError):  # If this user can't read the folder, `folder.error` has the reason.
        replaced = marker.problem()
        shared_with = marker.shared_with()
    return DownloadFolder(
        folder=folder,
        same_disk=same_disk,
        replaced=replaced,
        replaced_advice=marker.advice,
        abandoned=abandoned,
        is_copy=marker.is_copy,
        used_by=used_by,
        shared_with=shared_with,
    )


def _is_abandoned(staging: Path) -> bool:
    """Return whether all downloads in a node's staging folder are older than `ABANDONED_DAYS`.

    The folder of a running download is never old, because aria2 replaces its control file every second.
    """
    changes = [folder.stat().st_mtime for folder in staging.glob("*/data")]
    return bool(changes) and max(changes) < time.time() - ABANDONED_DAYS * 86400


def _inspect_lock(data_folder: DataFolder) -> Lock | None:
    pid = data_folder.holder()
    return None if pid is None else Lock(pid or None)


PORTS = "ports"


class Port(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a TCP port that a node would listen on."""

    number: int
    purpose: str
    option: str
    """The command-line option that chooses this port."""
    in_use: bool = False
    """Whether a program listens there. `pid` and `program` name it, if the system tells."""
    pid: int | None = None
    program: str = ""
    error: str = ""
    """Why a node can't listen there, for any other reason than `in_use`."""


async def inspect_ports(settings: Settings) -> list[Port]:
    """Return the API port and the consensus port, in this order."""
    return await asyncio.to_thread(
        lambda: [
            _inspect_port(settings.bind, settings.port, "API", "--port"),
            _inspect_port(settings.bind, settings.consensus_port, "other nodes", "--peer-port"),
        ]
    )


def evaluate_ports(ports: list[Port], data: DataFolderInfo, running_id: str | None) -> list[Finding]:
    """Report whether each port is free, used by this node, or taken by another program.

    `running_id` is the id of the node that answers at this machine's API port, or None if none does.
    """
    is_own = running_id is not None and running_id == data.node_id
    api_port = ports[0]
    other_pid = None if running_id is None or is_own else api_port.pid
    findings = [_evaluate_port(port, data, is_own, other_pid is not None and port.pid == other_pid) for port in ports]
    if running_id is not None and not is_own:
        findings[0] = warning(
            PORTS,
            f"Port {api_port.number} ({api_port.purpose}) is used by a node with another data folder than {data.folder.path}.",
            "To check that node, pass its --data. To run a second node on this machine, choose another --port.",
        )
    elif is_own and data.lock is None:
        findings.append(
            problem(
                PORTS,
                f"The running node has the same id as {data.folder.path}, but uses another data folder. One is a copy.",
                "Never start a node with the copy: each node needs its own id. Pass the right --data to this command.",
            )
        )
    if data.lock is not None and not is_own:
        pid = f" (pid {data.lock.pid})" if data.lock.pid else ""
        findings.append(
            warning(
                PORTS,
                f"A node with this data folder is running{pid}, but does not answer at port {api_port.number}.",
                "Pass the options that it was started with (--port, --bind, --config). If they are right, it hangs: check "
                "its log.",
            )
        )
    return findings


def _evaluate_port(port: Port, data: DataFolderInfo, is_own: bool, is_other_node: bool) -> Finding:
    """Return the finding for one port.

    `is_own` says that the node with this data folder runs. `is_other_node` says that another node on this machine has the port.
    """
    name = f"Port {port.number} ({port.purpose})"
    if port.error:
        return problem(PORTS, port.error, "Set --bind to an address of this machine, and use ports from 1024 up.")
    if not port.in_use:
        return ok(PORTS, f"{name} is free.")
    node_pid = data.lock.pid if data.lock else None
    are_pids_known = port.pid and node_pid
    is_used_by_own_node = port.pid == node_pid if are_pids_known else is_own
    if is_used_by_own_node:
        return ok(PORTS, f"{name} is used by the running node.")
    if is_other_node:
        return warning(PORTS, f"{name} is used by the same node.", f"Choose another with {port.option} NUMBER.")
    program = f"{port.program or 'a program'} (pid {port.pid})" if port.pid else "another program"
    return problem(
        PORTS, f"{name} is used by {program}.", f"Stop that program, or choose another port with {port.option} NUMBER."
    )


def _inspect_port(bind: str, number: int, purpose: str, option: str) -> Port:
    """Listen on the port for a moment, exactly as a node does. Blocking."""
    port = Port(number=number, purpose=purpose, option=option)
    try:
        listening_sockets.listen(bind, number, purpose).close()
    except listening_sockets.PortInUse:
        pid, program = _find_listener(number)
        return msgspec.structs.replace(port, in_use=True, pid=pid, program=program)
    except StartFailed as error:
        return msgspec.structs.replace(port, error=error.detail)
    return port


def _find_listener(number: int) -> tuple[int | None, str]:
    """Return pid and name of the program that listens on the port. Only root can see the processes of other users."""
    try:
        pids = [
            connection.pid
            for connection in psutil.net_connections("tcp")
            if connection.status == psutil.CONN_LISTEN and connection.laddr and connection.laddr.port == number
        ]
        pid = next((pid for pid in pids if pid), None)
        return pid, psutil.Process(pid).name() if pid else ""
    except psutil.Error, OSError:
        return None, ""
