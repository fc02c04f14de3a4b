"""Which file of a group's result allows a temporary copy to delete another version."""

import pytest
from msgspec.structs import replace

from ariacluster_node.files.proven_deletion import _supersedes
from ariacluster_node.storage.interface import ManifestFile

OWN = ManifestFile(name="set/a", size=1, modified=0, changed_at=5, attempt=2)


@pytest.mark.parametrize(
    ("winner", "expected"),
    [
        pytest.param(replace(OWN, changed_at=6), True, id="newer version"),
        pytest.param(replace(OWN, attempt=3), True, id="later download"),
        pytest.param(replace(OWN, attempt=1), False, id="earlier download"),
        pytest.param(OWN, False, id="same download"),
        pytest.param(replace(OWN, changed_at=4, attempt=3), False, id="older version"),
        pytest.param(replace(OWN, name="set/b", changed_at=6), False, id="other file"),
    ],
)
def test_other_bytes_are_proof_only_if_a_keeper_would_replace_ours(winner: ManifestFile, expected: bool) -> None:
    assert _supersedes(winner, OWN) is expected
