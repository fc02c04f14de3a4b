"""Published files in memory."""

import hashlib
import io
import zipfile
from collections.abc import AsyncIterator, Mapping, Sequence

from ariacluster.domain.errors import NotFound
from ariacluster.domain.task import FileEntry
from ariacluster_node.storage.interface import FileToZip, PublishedFile


class FakeFile:
    """Implement `OpenFile`. `content` may grow, as in a running download."""

    def __init__(self, content: bytearray) -> None:
        self.content = content
        self.length = len(content)
        self.modified = 1_000_000_000
        self.closed = False

    async def read(self, offset: int, length: int) -> bytes:
        return bytes(self.content[offset : offset + length])

    async def digest(self, algorithm: str, offset: int, length: int) -> str:
        return hashlib.new(algorithm, self.content[offset : offset + length]).hexdigest()

    def is_unchanged(self, published: PublishedFile) -> bool:
        return (self.length, self.modified) == (published.length, published.modified)

    def close(self) -> None:
        self.closed = True


class FakeFileStore:
    """Implement `FileStore`. `content` by path, of running downloads by `TASK/path`. `published`: by task id, see `publish`."""

    def __init__(self) -> None:
        self.content: dict[str, bytearray] = {}
        self.published: dict[str, list[PublishedFile]] = {}

    def publish(self, task_id: str, files: Mapping[str, bytes]) -> None:
        self.content |= {path: bytearray(data) for path, data in files.items()}
        self.published[task_id] = [PublishedFile(path, len(data), 1_000_000_000) for path, data in files.items()]

    async def files_of(self, task_id: str) -> list[PublishedFile]:
        files = self.published.get(task_id, [])
        return [file._replace(available=len(self.content.get(file.path, b""))) for file in files]

    async def file_of(self, task_id: str, index: int) -> PublishedFile | None:
        return dict(enumerate(self.published.get(task_id, []), 1)).get(index)

    async def shared_files(self, node: str, files: Sequence[FileEntry]) -> list[PublishedFile]:
        return []

    async def open(self, path: str) -> FakeFile:
        if path not in self.content:
            raise NotFound(f"{path} is gone.")
        return FakeFile(self.content[path])

    async def open_partial(self, task_id: str, path: str) -> FakeFile:
        return await self.open(f"{task_id}/{path}")

    async def zip(self, files: Sequence[FileToZip]) -> tuple[int, AsyncIterator[bytes]]:
        data = io.BytesIO()
        with zipfile.ZipFile(data, "w") as archive:
            for file in files:
                archive.writestr(file.name, (await self.open(file.path)).content)

        async def blocks() -> AsyncIterator[bytes]:
            yield data.getvalue()

        return data.tell(), blocks()
