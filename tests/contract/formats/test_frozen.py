"""The fixtures of a released version can't change unnoticed."""

import shutil
from pathlib import Path

import pytest

from tests.contract.formats import frozen, record


def test_first_release_is_frozen() -> None:
    assert "0.1.0" in frozen.released_versions()
    assert list(frozen.find_changes()) == []


def test_changed_added_and_removed_files_are_noticed(tmp_path: Path) -> None:
    fixtures = shutil.copytree(frozen.FIXTURES, tmp_path / "fixtures")
    (fixtures / "0.1.0/api.json").write_text("{}")
    (fixtures / "0.1.0/more.json").touch()
    (fixtures / "0.1.0/schemas.json").unlink()
    (fixtures / "99.0.0").mkdir()
    (fixtures / "99.0.0/api.json").touch()
    assert list(frozen.find_changes(fixtures)) == [
        "0.1.0/api.json was changed.",
        "0.1.0/more.json was added.",
        "0.1.0/schemas.json was removed.",
    ]


@pytest.mark.parametrize("arguments", [[], ["--again"]])
def test_released_version_is_never_recorded_again(arguments: list[str]) -> None:
    with pytest.raises(SystemExit, match="is released"):
        record.check_version("0.1.0", arguments)
