"""A hub for tests that share a cluster. Nodes reuse files by their checksums, so equal bytes would couple these tests."""

import os
import secrets
from collections import defaultdict
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from tests.support.folders import files_in
from tests.support.servers.hub import Hub, hub

_salts: defaultdict[str, bytes] = defaultdict(lambda: secrets.token_hex(8).encode())


def _salt_of_running_test() -> bytes:
    test, _, _phase = os.environ["PYTEST_CURRENT_TEST"].rpartition(" ")
    return _salts[test]


def salted(content: bytes) -> bytes:
    """Return the content with an end that no other test has. An empty file stays empty."""
    return content + _salt_of_running_test() if content else content


def unsalted_files_in(folder: Path) -> dict[str, bytes]:
    """Return the files below the folder as the test has written them, without its salt."""
    return {path: content.removesuffix(_salt_of_running_test()) for path, content in files_in(folder).items()}


class _SaltedHub(Hub):
    def commit(self, files: dict[str, bytes], branch: str = "main") -> str:
        return super().commit({path: salted(content) for path, content in files.items()}, branch)


def salted_hub(repository: str, files: dict[str, bytes]) -> AbstractAsyncContextManager[Hub]:
    """Like `hub`, but the files of all commits are `salted`."""
    return hub(repository, files, _SaltedHub)
