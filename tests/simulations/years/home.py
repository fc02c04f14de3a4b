"""The things that a year is played with: computers, and models that change."""

import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Protocol

Versions = dict[str, int]
"""For each file of a model, the commit that has written it."""

FIRST_PATHS = ("config", "docs/card", "shard1", "shard2", "shard3", "shard4", "shard5", "shard6")
LATER_PATHS = ("docs/license", "shard7")

SMALL_BYTES = 40


class Model:
    """A folder at the origin. The bytes of a file tell which commit has written it."""

    def __init__(self, name: str, shard_bytes: int) -> None:
        self.name = name
        self.shard_bytes = shard_bytes
        self.commit = 1
        self.versions: Versions = dict.fromkeys(FIRST_PATHS, 1)

    def change(self, paths: Sequence[str]) -> None:
        self.commit += 1
        self.versions = self.versions | dict.fromkeys(paths, self.commit)

    def content(self, path: str, version: int) -> bytes:
        size = self.shard_bytes if path.startswith("shard") else SMALL_BYTES
        line = f"{version} {hashlib.sha256(f'{self.name}/{path}/{version}'.encode()).hexdigest()}\n".encode()
        return (line * (size // len(line) + 1))[:size]

    def version_of(self, path: str, content: bytes) -> int:
        """Return the commit that has written these bytes to the path, or 0 if none has."""
        number = content[:8].partition(b" ")[0]
        return int(number) if number.isdigit() and content == self.content(path, int(number)) else 0


class Origin(Protocol):
    """The server that has the models."""

    def publish(self, model: Model) -> None:
        """Serve the latest commit of the model."""

    def link_of(self, model: Model) -> list[str]:
        """Return the arguments of `add` that name the model."""

    def publish_file(self, name: str, content: bytes) -> str:
        """Serve a single file, and return its link."""

    def traffic(self, computer: Computer, model: Model) -> int:
        """Return a number that grows whenever the computer fetches a file of the model."""


class Computer(Protocol):
    """A machine with a node. Calls that change its state come in pairs, such as `leave` and `come_home`."""

    name: str
    downloads: Path

    async def run(self, arguments: Sequence[str], on_line: Callable[[str], None]) -> int | None:
        """Run `ariacluster` here, and pass on each line that it prints. Return the exit code; None if it was killed."""

    async def leave(self) -> None:
        """Move to a network that reaches only the origin."""

    async def come_home(self) -> None: ...

    async def close_lid(self) -> None:
        """Sleep without an announcement."""

    async def wake(self) -> None: ...

    async def restart(self) -> None:
        """Kill all programs, and start the node again."""

    async def reinstall(self, join: Computer) -> None:
        """Kill all programs, delete the data folder, and start a node that joins the other computer."""

    def fill_disk(self, free_bytes: int) -> None:
        """Let another program take all space but this."""

    def empty_disk(self) -> None:
        """Let that program delete its files."""

    def free_bytes(self) -> int: ...
