"""Decide what a change of options means for a download that runs or seeds."""

from collections.abc import Mapping
from contextlib import suppress

from ariacluster.domain.aria2_options import IGNORED, OPTIONS

_LIVE = ("bt-max-peers", "bt-request-peer-speed-limit", "max-download-limit", "max-upload-limit")
"""aria2 applies these to a running download (aria2 manual, "aria2.changeOption")."""

_NO_RESTART = frozenset(
    {
        *_LIVE,
        # These matter when the download has ended or failed, and the node reads them from the task then.
        "allow-overwrite", "auto-file-renaming", "max-file-not-found", "max-tries", "pause-metadata", "retry-wait",
        "seed-ratio", "seed-time",
        "bt-remove-unselected-file",  # such files are never published
        *(name for name, option in OPTIONS.items() if option.handling is IGNORED),
    }
)  # fmt: skip

_DEFAULTS = {name: option.default for name, option in OPTIONS.items() if option.default}

_FILES = (
    "bt-metadata-only", "bt-save-metadata", "dry-run", "follow-metalink", "follow-torrent", "index-out", "select-file",
)  # fmt: skip


def live_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return the values of all options that change while the download continues."""
    return {name: options.get(name, OPTIONS[name].default) for name in _LIVE}


def start_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options that only a restart can change. The result is the same for options that have the same effect."""
    values = {name: _normalized(name, value) for name, value in options.items() if name not in _NO_RESTART}
    return {name: value for name, value in values.items() if value != _DEFAULTS.get(name)}


def have_same_files(one: Mapping[str, str], other: Mapping[str, str]) -> bool:
    """Return whether a torrent produces the same files with both."""
    one, other = start_options(one), start_options(other)
    return all(one.get(name, "") == other.get(name, "") for name in _FILES)


def _normalized(name: str, value: str) -> str:
    with suppress(KeyError, ValueError):
        return OPTIONS[name].value.normalize(value)
    return value
