"""Translate between the paths of aria2 clients and those in the download folder.

The download folder has several names. A task keeps the client's spelling, because programs compare it with their own.
"""

import posixpath
from collections.abc import Mapping, Sequence
from typing import Any

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import is_absolute, output_path
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import ClientPaths, TaskSpec
from ariacluster.domain.task_validation import MAX_PATH_CHARS, is_followed, validate_folder
from ariacluster_node.aria2_rpc.errors import RpcError
from ariacluster_node.state.cluster_state import ClusterState

ROOT = "/downloads"
"""The name of the download folder in every cluster."""

_UNSET, _DEFAULT = ClientPaths(root=ROOT), ClientPaths(root=ROOT, dir=ROOT)


def resolve(path: str, state: ClusterState) -> ClientPaths:
    """Find a client's folder in the download folder. Raises `RpcError` if it is elsewhere, or `InvalidInput`."""
    if len(path) > MAX_PATH_CHARS:
        raise InvalidInput("input.long_folder", most=MAX_PATH_CHARS, field="dir")
    real = (member.download_folder for member in state.members.values() if member.download_folder)
    roots = list(dict.fromkeys((ROOT, *state.settings.alias_paths, *real)))
    parts = _parts(path)
    if not is_absolute(path) and parts[:1] not in ([".."], ["~"]):
        return _below(ROOT, parts, path)
    for root in sorted(roots, key=len, reverse=True):  # one may lie in another
        start = _parts(root)
        fold = str if root.startswith("/") else str.lower  # Windows ignores the case
        if list(map(fold, parts[: len(start)])) == list(map(fold, start)):
            return _below(root, parts[len(start) :], path)
    raise RpcError(
        f"The folder {path[:200]!r} is outside the download folder. Use a folder in {', '.join(roots)}. "
        "If your program knows the download folder by another path, add that to the setting path_aliases."
    )


def _below(root: str, names: Sequence[str], spelling: str) -> ClientPaths:
    """Return the folder with these names, cleaned up: programs make them from titles. If the client's spelling doesn't lead
    there, it reads back one that does."""
    wanted = "/".join(name for name in names if name != ".")
    folder = validate_folder(output_path(f"_{wanted}" if wanted.startswith("~") else wanted, "dir"), "dir")
    is_true = folder == wanted and not (spelling.startswith("/") and "\\" in spelling)
    return ClientPaths(root=root, dir=spelling if is_true else _join(root, folder), folder=folder)


def names_its_files(urls: Sequence[str], options: Mapping[str, str]) -> bool:
    """Return whether `out` doesn't apply, because the download is the content of a torrent or Metalink."""
    return not urls or is_followed(urls[0], options)


def path_fields(
    options: Mapping[str, str], state: ClusterState, task: Task | None = None, *, has_names: bool
) -> tuple[dict[str, Any], ClientPaths | None]:
    """Return the fields `dir` and `out` for a client's options, and their spelling. `task`: the one that they change.
    `has_names`: see `names_its_files`."""
    dir = options.get("dir") or ("" if task else state.settings.rpc_options.get("dir", ""))
    if not dir and "out" not in options:
        return {}, None
    paths = resolve(dir, state) if dir else _paths_of(task.spec) if task else _UNSET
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
    """Return the task's `dir` as clients see it: as they have set it, unless the disk has refused that name."""
    paths = _paths_of(task.spec)
    if paths.folder and (files := task.files_in()) and not files[0].path.startswith(f"{paths.folder}/"):
        return _join(paths.root, "/".join(files[0].path.split("/")[:-1][: paths.folder.count("/") + 1]))
    return paths.dir


def client_path(task: Task, path: str) -> str:
    """Return a file of the task as clients see it. `path` is relative to the download folder."""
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
    """Like aria2, add a slash even after another one: Cloudreve cuts off the folder and one more character."""
    return f"{folder}/{path}" if path else folder


def _parts(path: str) -> list[str]:
    """Return the names in a path without `.` and `..`, as far as possible. An absolute one starts with "" or its drive."""
    if is_absolute(path := path.replace("\\", "/")):
        drive, _, rest = path.partition("/")
        return [drive, *filter(None, posixpath.normpath(f"/{rest}").split("/"))]
    return posixpath.normpath(path).split("/")
