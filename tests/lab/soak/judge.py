"""Compares the disks with the user's wishes and with the cluster's claims. The checks return a sentence for each problem."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.lab.downloads import STAGING

Task = Mapping[str, Any]

Disks = Mapping[str, Mapping[str, str]]
"""For each host, the SHA-256 of each file by its path."""


@dataclass
class Download:
    """A file or group, and where the user wants it."""

    name: str
    digests: dict[str, str]
    id: str = ""
    targets: set[str] = field(default_factory=set)
    """The hosts that must have it."""
    copies: int = 1
    """The number of hosts that must have it."""
    excused: set[str] = field(default_factory=set)
    """The hosts that may have a further copy, for example because they have finished it without a leader."""
    folder: str = ""
    """Of a group: its path at the origin."""
    bad_file: str = ""
    """Of a group: the name of a file that is listed, but not served. It is not in `digests`."""


def read_disk(folder: Path, name: str = "*") -> dict[str, str]:
    """Return the digests of all files in a download folder, or of one download. Blocking."""
    digests = {}
    for top in set(folder.glob(name)) - {folder / STAGING}:
        try:
            for path in filter(Path.is_file, [top, *top.rglob("*")]):
                digests[str(path.relative_to(folder))] = hashlib.sha256(path.read_bytes()).hexdigest()
        except FileNotFoundError:
            continue  # a node is deleting it
    return digests


def locations(task: Task) -> set[str]:
    return {location["node"]["name"] for location in task["locations"]}


def holders(download: Download, disks: Disks) -> set[str]:
    """Return the hosts that have all files of the download, with the right bytes."""
    return {host for host, files in disks.items() if download.digests.items() <= files.items()}


def check_at_rest(downloads: Sequence[Download], tasks: Sequence[Task], disks: Disks) -> Iterator[str]:
    """Check a cluster that has nothing left to do. `downloads` are those that the user has not removed."""
    unclaimed_tasks = {task["id"]: task for task in tasks}
    unclaimed_files = {(host, path) for host, files in disks.items() for path in files}
    for download in downloads:
        found = holders(download, disks)
        for host in found:
            unclaimed_files -= {(host, path) for path in download.digests}
        if problem := _problem(download, unclaimed_tasks.pop(download.id, None), found):
            yield f"{download.name} ({download.id}) {problem}"
    for task in unclaimed_tasks.values():
        yield f"{task['name']} ({task['id']}) should not be in the list"
    for host, path in sorted(unclaimed_files):
        yield f"{path} on {host} belongs to no intact copy"


def _problem(download: Download, task: Task | None, found: set[str]) -> str:
    if task is None:
        return "is lost"
    if task["status"] != "completed" or task["transfers"] or task["damaged"]:
        return f"has not come to rest: {task['status']}, {task['transfers'] or task['damaged'] or task['reason']}"
    if found != locations(task):
        return f"is intact on {sorted(found)}, but listed on {sorted(locations(task))}"
    if missing := download.targets - found:
        return f"is missing on {sorted(missing)}"
    if not len(found - download.excused | download.targets) <= download.copies <= len(found):
        return f"is on {sorted(found)}, but the number of copies should be {download.copies}"
    return ""


def check_log(host: str, text: str) -> list[str]:
    signs = ("Traceback", "level=error", "level=critical", "Warning: ")
    return [f"{host} has logged: {line}" for line in text.splitlines() if any(sign in line for sign in signs)]
