"""Translate between the paths of aria2 clients and those in the download folder.

Clients know the download folder as `/downloads`, by its real path on a node, or by a path from the setting `path_aliases`.
A task keeps the client's spelling, because programs such as Sonarr compare it with the path that they have sent.
"""

import posixpath
from collections.abc import Mapping, Sequence
from typing import Any

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import is_absolute, output_path
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import ClientPaths, TaskSpec
from ariacluster.domain.task_validation import MAX_PATH_CHARS, is_followed_document, validate_folder
from ariacluster_node.extras.aria2_rpc.errors import RpcError
from ariacluster_node.state.cluster_state import ClusterState

ROOT = "/downloads"
"""The path under which clients can always name the download folder, wherever it really is."""

_UNSET = ClientPaths(root=ROOT)
_DEFAULT = ClientPaths(root=ROOT, dir=ROOT)


def resolve(path: str, state: ClusterState) -> ClientPaths:
    """Map the `dir` that a client has sent to a place in the download folder.

    Raises `RpcError` if the path is outside the download folder, and `InvalidInput` if it is not a valid folder.
    """
    if len(path) > MAX_PATH_CHARS:
        raise InvalidInput("input.long_folder", most=MAX_PATH_CHARS, field="dir")
    real = (member.download_folder for member in state.members.values() if member.download_folder)
    roots = list(dict.fromkeys((ROOT, *state.settings.alias_paths, *real)))
    parts = _parts(path)
    if not is_absolute(path) and parts[:1] not in ([".."], ["~"]):
        return _below(ROOT, parts, path)
    # The longest root is tried first, because one root may lie inside another.
    for root in sorted(roots, key=len, reverse=True):
        start = _parts(root)
        fold = str if root.startswith("/") else str.lower  # Paths of Windows are not case-sensitive.
        if list(map(fold, parts[: len(start)])) == list(map(fold, start)):
            return _below(root, parts[len(start) :], path)
    raise RpcError(
        f"The folder {path[:200]!r} is outside the download folder. Use a folder in {', '.join(roots)}. "
        "If your program knows the download folder by another path, add that to the setting path_aliases."
    )


def _below(root: str, names: Sequence[str], spelling: str) -> ClientPaths:
    """Return the folder that the path segments `names` lead to below `root`.

    Invalid characters are replaced instead of refused, because programs make folder names from titles. The client's own
    `spelling` of the path is kept only if it really leads to that folder.
    """
    wanted = "/".join(name for name in names if name != ".")
    folder = validate_folder(output_path(f"_{wanted}" if wanted.startswith("~") else wanted, "dir"), "dir")
    has_unix_backslash = spelling.startswith("/") and "\\" in spelling
    is_spelling_valid = folder == wanted and not has_unix_backslash
    return ClientPaths(root=root, dir=spelling if is_spelling_valid else _join(root, folder), folder=folder)


def names_its_files(urls: Sequence[str], options: Mapping[str, str]) -> bool:
    """Return whether the download is a torrent or Metalink, which names its own files, so that `out` does not apply."""
    return not urls or is_followed_document(urls[0], options)


def path_fields(
    options: Mapping[str, str], state: ClusterState, task: Task | None = None, *, has_names: bool
) -> tuple[dict[str, Any], ClientPaths | None]:
    """Convert a client's options `dir` and `out` to the fields of a task, and return these with the client's spelling.

    `task` is the task that the options change, or None for a new one. `has_names` is the result of `names_its_files`.
    """
    dir = options.get("dir") or ("" if task else state.settings.rpc_options.get("dir", ""))
    if not dir and "out" not in options:
        return {}, None
    if dir:
        paths = resolve(dir, state)
    elif task:
        paths = _paths_of(task.spec)
    else:
        paths = _UNSET
    out = options.get("out", path_options(task).get("out", "") if task else "")
    subfolder, _, name = ("" if has_names else output_path(out, "out")).rpartition("/")
    fields: dict[str, Any] = {"dir": "/".join(filter(None, (paths.folder, subfolder)))}
    if not has_names:
        fields["out"] = name or None
    return fields, ClientPaths(root=paths.root, dir=paths.dir or paths.root, folder=paths.folder, out=out)


def path_options(task: Task) -> dict[str, str]:
    """Return the task's `dir` and `out` for `getOption`."""
    spec, paths = task.spec, _paths_of(task.spec)
    out = paths.out or (spec.out and f"{spec.dir.removeprefix(paths.folder)}/{spec.out}".lstrip("/"))
    return {"dir": paths.dir, "out": out} if out else {"dir": paths.dir}


def client_dir(task: Task) -> str:
    """Return the task's `dir` as clients see it.

    That is the path that the client has set, unless the disk has refused that name and the files are in a renamed folder.
    """
    paths = _paths_of(task.spec)
    if paths.folder and (files := task.files_in()) and not files[0].path.startswith(f"{paths.folder}/"):
        depth = paths.folder.count("/") + 1
        real_folders = files[0].path.split("/")[:-1]
        return _join(paths.root, "/".join(real_folders[:depth]))
    return paths.dir


def client_path(task: Task, path: str) -> str:
    """Convert the path of a task's file, relative to the download folder, to the absolute path that clients see."""
    paths = _paths_of(task.spec)
    start = paths.folder and f"{paths.folder}/"
    return _join(paths.dir, path[len(start) :]) if path.startswith(start) else _join(paths.root, path)


def _paths_of(spec: TaskSpec) -> ClientPaths:
    """Return the task's paths with a `dir`, even if no client has set one."""
    paths = spec.client_paths or _UNSET
    if paths is _UNSET and not spec.dir:
        return _DEFAULT
    return paths if paths.dir else ClientPaths(root=paths.root, dir=_join(paths.root, spec.dir), folder=spec.dir)


def _join(folder: str, path: str) -> str:
    """Join two paths with a slash, even if `folder` already ends with one.

    aria2 does the same, and Cloudreve relies on it: it cuts off the folder and one more character.
    """
    return f"{folder}/{path}" if path else folder


def _parts(path: str) -> list[str]:
    """Split a Unix or Windows path into its segments, with `.` and `..` resolved as far as possible.

    The first segment of an absolute path is "" or its drive.
    """
    if is_absolute(path := path.replace("\\", "/")):
        drive, _, rest = path.partition("/")
        return [drive, *filter(None, posixpath.normpath(f"/{rest}").split("/"))]
    return posixpath.normpath(path).split("/")
