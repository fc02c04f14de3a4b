"""Ask a file system whether it can have a file, and remove folders."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from ariacluster_node.storage.safe_paths import accepts_file, remove


def test_question_leaves_no_file(tmp_path: Path) -> None:
    assert accepts_file(tmp_path, "a: b?.mkv", 10**9)
    assert list(tmp_path.iterdir()) == []


def test_missing_folder_is_no_limit_of_the_file_system(tmp_path: Path) -> None:
    assert accepts_file(tmp_path / "gone", "a: b?.mkv")


@pytest.mark.parametrize(("code", "accepts"), [(errno.EINVAL, False), (errno.ENOENT, False), (errno.ENOSPC, True)])
def test_signs_that_fat_refuses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, accepts: bool) -> None:
    real_open = os.open

    def open_on_fat(path: str, *args: Any, **options: Any) -> int:
        if set(os.path.basename(path)) & set(":?"):
            raise OSError(code, os.strerror(code))
        return real_open(path, *args, **options)

    monkeypatch.setattr(os, "open", open_on_fat)
    assert accepts_file(tmp_path, "a b.mkv")
    assert accepts_file(tmp_path, "a: b?.mkv") is accepts


def test_folder_is_removed_although_macos_deletes_two_files_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unlink_on_exfat(path: str) -> None:
        os.unlink(path)
        Path(path).with_name(f"._{Path(path).name}").unlink()

    (folder := tmp_path / "folder").mkdir()
    (folder / "film").touch()
    (folder / "._film").touch()
    monkeypatch.setattr("ariacluster.host.files.delete", unlink_on_exfat)
    remove(folder)
    assert not folder.exists()
