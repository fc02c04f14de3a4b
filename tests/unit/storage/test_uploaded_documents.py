"""Uploaded documents on the disk."""

import hashlib
from pathlib import Path

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster_node.storage.uploaded_documents import DocumentFolder

DATA = b"a document"
DIGEST = hashlib.sha256(DATA).hexdigest()


@pytest.fixture
def store(tmp_path: Path) -> DocumentFolder:
    return DocumentFolder(tmp_path / "documents")


async def test_stored_document_can_be_read(store: DocumentFolder) -> None:
    assert await store.list_digests() == set()
    assert await store.get(DIGEST) is None
    for _ in range(2):
        await store.put(DIGEST, DATA)
    assert (await store.list_digests(), await store.get(DIGEST)) == ({DIGEST}, DATA)
    await store.remove(DIGEST)
    await store.remove(DIGEST)
    assert await store.list_digests() == set()


async def test_document_with_wrong_digest_is_refused(store: DocumentFolder) -> None:
    with pytest.raises(InvalidInput):
        await store.put(DIGEST, DATA + b"!")
    assert await store.list_digests() == set()


async def test_damaged_document_counts_as_missing(tmp_path: Path) -> None:
    store = DocumentFolder(tmp_path)
    await store.put(DIGEST, DATA)
    (tmp_path / DIGEST).write_bytes(b"half")
    assert await store.get(DIGEST) is None
    assert await store.list_digests() == set()
    (tmp_path / f"{DIGEST}.new").write_bytes(b"of a write that was cut short")
    await store.put(DIGEST, DATA)
    assert await DocumentFolder(tmp_path).get(DIGEST) == DATA


@pytest.mark.parametrize("name", ["", "../../etc/passwd", "A" * 64, "0" * 63, "0" * 64 + "\n"])
async def test_name_cannot_escape_the_folder(tmp_path: Path, name: str) -> None:
    with pytest.raises(InvalidInput):
        await DocumentFolder(tmp_path).get(name)
