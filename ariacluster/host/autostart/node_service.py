"""The operations that the services of all systems have."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from ariacluster.domain.errors import StartFailed

NO_SERVICE_ADVICE = "If you have started the node with `ariacluster up`, stop it there with Ctrl-C."
"""The advice for a user who wants to remove a service that is not installed."""


class Folders(NamedTuple):
    """The folders to which a node writes."""

    data: Path
    downloads: Path
    hf_cache: Path | None = None
    former_hf_cache: Path | None = None
    """The cache of the previous settings, from which the node still has to remove its links."""


class Service(ABC):
    """A node that the system starts. Unless a method says otherwise, it raises `StartFailed`."""

    settings_file: Path
    is_system = False
    """Whether the node runs as a user of its own, so that managing it needs sudo."""
    default_folders: Mapping[str, str] = MappingProxyType({})
    """The settings `dir` and `data` for a service that can't use their usual defaults."""

    def check(self, arguments: list[str]) -> None:  # noqa: B027
        """Raise if the service can't be installed here. The error suggests other commands, with the node's `arguments`."""

    def check_paths(self, program: Path, paths: Iterable[Path]) -> None:  # noqa: B027
        """Raise if the service can't run `program`, and `ConfigError` for a path in the settings that it can't use."""

    @abstractmethod
    def install(self, program: Path, folders: Folders) -> None:
        """Define the service, or replace its definition. `program` is `ariacluster`. May also raise `OSError`."""

    @abstractmethod
    def start(self, is_ready: Callable[[], bool]) -> None:
        """Start or restart the node, and wait until it runs. `is_ready` tells that to a system that can't know it."""

    @abstractmethod
    def remove(self) -> None:
        """Stop the node and delete the service's definition."""

    def notes(self) -> list[str]:
        """Return the lines that the user should read after the installation."""
        return []


def start_failure(reason: str) -> StartFailed:
    """Return the error for an installed service whose node doesn't run."""
    return StartFailed(f"The service is installed, but the node can't start. {reason}")
