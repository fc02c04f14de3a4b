"""Check that the fixtures of released versions are unchanged: `python -m tests.contract.formats.frozen`

A version counts as released once its files are listed in `tests/fixtures/SHA256SUMS`. To add one, run
`sha256sum VERSION/* >> SHA256SUMS` in that folder.
"""

import hashlib
import sys
from collections.abc import Iterator
from pathlib import Path

FIXTURES = Path(__file__).parents[2] / "fixtures"


def _read_checksums(fixtures: Path) -> dict[str, str]:
    lines = (fixtures / "SHA256SUMS").read_text("utf-8").splitlines()
    return {name: checksum for checksum, name in (line.split(maxsplit=1) for line in lines)}


def released_versions(fixtures: Path = FIXTURES) -> set[str]:
    """Return the versions whose fixtures must not change any more."""
    return {name.partition("/")[0] for name in _read_checksums(fixtures)}


def find_changes(fixtures: Path = FIXTURES) -> Iterator[str]:
    """Yield a sentence for each file of a released version that was changed, added or removed."""
    expected = _read_checksums(fixtures)
    files = (path for version in released_versions(fixtures) for path in (fixtures / version).rglob("*"))
    found = {
        path.relative_to(fixtures).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in files
        if path.is_file()
    }
    for name in sorted(expected | found):
        if name not in found:
            yield f"{name} was removed."
        elif name not in expected:
            yield f"{name} was added."
        elif found[name] != expected[name]:
            yield f"{name} was changed."


if __name__ == "__main__":
    if changes := " ".join(find_changes()):
        sys.exit(f"{FIXTURES}: {changes} That version is released. Restore its fixtures, and change the code instead.")
