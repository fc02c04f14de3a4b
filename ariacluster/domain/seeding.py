"""Decide whether a torrent seeds, and for how long (aria2 manual, `--seed-ratio` and `--seed-time`)."""

import math
from collections.abc import Mapping

from ariacluster.domain.aria2_options import DECIMAL
from ariacluster.domain.task import DOWNLOADED, Task

DEFAULT_RATIO = 1.0
"""The `seed-ratio` of a torrent that sets none. As in aria2, it also applies if the torrent has a `seed-time`."""


def wants_seeding(options: Mapping[str, str]) -> bool:
    """Return whether a torrent with these options seeds. Unlike in aria2, it needs a ratio or a time for that."""
    if "true" in (options.get("bt-metadata-only"), options.get("dry-run")):
        return False
    return ("seed-ratio" in options or "seed-time" in options) and _number(options, "seed-time", math.inf) > 0


def will_seed(task: Task) -> bool:
    """Return whether the task seeds once its files are published."""
    return task.torrent is not None and wants_seeding(task.spec.options)


def has_seeded_enough(options: Mapping[str, str], size: int, uploaded: int, seeded_s: float) -> bool:
    """Return whether a torrent has reached its `seed-ratio` or `seed-time`. Sizes are in bytes; a ratio of 0 is no limit."""
    if not wants_seeding(options):
        return True
    if seeded_s >= 60 * _number(options, "seed-time", math.inf):
        return True
    ratio = _number(options, "seed-ratio", DEFAULT_RATIO)
    return ratio > 0 and uploaded >= ratio * size


def can_seed(task: Task) -> bool:
    """Return whether the task is a downloaded torrent, so that a user can start to seed it."""
    return task.state in DOWNLOADED and task.torrent is not None and not task.is_dry_run


def asks_for_more(task: Task) -> bool:
    """Return whether the options of a downloaded torrent ask for more seeding than the task has recorded."""
    return not has_seeded_enough(task.spec.options, task.result_bytes, task.uploaded, task.seeded_s)


def ratio_of(task: Task, uploaded: int) -> float:
    """Return the uploaded bytes as a multiple of the downloaded ones. It is rounded down, so that it promises no more."""
    return 100 * uploaded // max(1, task.result_bytes) / 100


def _number(options: Mapping[str, str], name: str, default: float) -> float:
    try:
        return float(DECIMAL.normalize(options[name]))
    except KeyError, ValueError:
        return default
