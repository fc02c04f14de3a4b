"""Selection of the aria2c binary, and the errors if none is usable."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from ariacluster.domain.errors import StartFailed
from ariacluster_node.aria2 import binary
from ariacluster_node.aria2.binary import VARIABLE, locate


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[Path, str]:
    """Fake programs and their output, by path. By default there is no packaged aria2c."""
    answers: dict[Path, str] = {}

    async def ask(path: Path) -> str:
        return answers[path]

    monkeypatch.setattr(binary, "_read_version", ask)
    monkeypatch.setattr(binary, "_packaged", lambda: None)
    return answers


def install(folder: Path, programs: dict[Path, str], answer: str, *, head: bytes = b"\x7fELF") -> Path:
    folder.mkdir(exist_ok=True)
    path = folder / "aria2c"
    path.write_bytes(head)
    path.chmod(0o755)
    programs[path] = answer
    return path


async def test_current_system_aria2c_wins(
    tmp_path: Path, programs: dict[Path, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    install(tmp_path / "1", programs, "aria2 version 1.36.0\nCopyright")
    second = install(tmp_path / "2", programs, "aria2 version 1.37.0\n")
    packaged = install(tmp_path / "3", programs, "aria2 version 1.37.0\n")
    monkeypatch.setattr(binary, "_packaged", lambda: packaged)
    found = await locate(environ={"PATH": f"{tmp_path}/none:{tmp_path}/1:{tmp_path}/2"})
    assert (found.path, found.version, found.lacks) == (second, "1.37.0", "")


@pytest.mark.parametrize("system", ["aria2 version 1.36.0", "Aria2 Next version 2.5.6", "aria2 version 3.0.9"])
async def test_packaged_aria2c_wins_over_old_or_other_one(
    tmp_path: Path, programs: dict[Path, str], monkeypatch: pytest.MonkeyPatch, system: str
) -> None:
    install(tmp_path / "1", programs, system)
    packaged = install(tmp_path / "2", programs, "aria2 version 1.37.0")
    monkeypatch.setattr(binary, "_packaged", lambda: packaged)
    assert (await locate(environ={"PATH": f"{tmp_path}/1"})).path == packaged


async def test_old_aria2c_is_used_if_there_is_no_other(tmp_path: Path, programs: dict[Path, str]) -> None:
    old = install(tmp_path / "1", programs, "aria2 version 1.36.0")
    with capture_logs() as logs:
        found = await locate(environ={"PATH": f"{tmp_path}/1"})
    assert found.path == old
    assert "1.36.0 is old" in found.lacks
    assert not logs, "only the doctor reports it"


@pytest.mark.parametrize(("openssl", "outdated"), [("3.2.0", True), ("3.5.4", False), ("4.0.1", False)])
async def test_packaged_aria2c_with_outdated_openssl_says_so(
    tmp_path: Path, programs: dict[Path, str], monkeypatch: pytest.MonkeyPatch, openssl: str, outdated: bool
) -> None:
    text = f"aria2 version 1.37.0\nLibraries: zlib/1.3.0 OpenSSL/{openssl} c-ares/1.22.1"
    packaged = install(tmp_path / "1", programs, text)
    monkeypatch.setattr(binary, "_packaged", lambda: packaged)
    assert bool((await locate(environ={"PATH": ""})).lacks) is outdated
    assert not (await locate(environ={"PATH": f"{tmp_path}/1"})).lacks, "a distribution fixes its OpenSSL"


async def test_scripts_and_old_versions_are_skipped(tmp_path: Path, programs: dict[Path, str]) -> None:
    install(tmp_path / "1", programs, "aria2 version 1.37.0", head=b"#!/usr/bin/python")
    install(tmp_path / "2", programs, "aria2 version 1.35.0")
    third = install(tmp_path / "3", programs, "aria2 version 1.37.0")
    assert (await locate(environ={"PATH": f"{tmp_path}/1:{tmp_path}/2:{tmp_path}/3"})).path == third


async def test_inaccessible_folder_is_skipped(
    tmp_path: Path, programs: dict[Path, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    second = install(tmp_path / "2", programs, "aria2 version 1.37.0")
    closed, is_file = tmp_path / "closed" / "aria2c", Path.is_file

    def refused(path: Path) -> bool:  # simulated, because root is never denied
        if path == closed:
            raise PermissionError(13, "Permission denied", str(path))
        return is_file(path)

    monkeypatch.setattr(Path, "is_file", refused)
    assert (await locate(environ={"PATH": f"{closed.parent}:{second.parent}"})).path == second


async def test_current_folder_is_not_searched(
    tmp_path: Path, programs: dict[Path, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    install(tmp_path, programs, "aria2 version 1.37.0")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(StartFailed):
        await locate(environ={"PATH": ":"})


async def test_package_provides_aria2c_and_certificates(
    tmp_path: Path, programs: dict[Path, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    own = install(tmp_path / "1", programs, "Aria2 Next version 2.5.6\n")
    monkeypatch.setattr(binary, "_packaged", lambda: own)
    found = await locate(environ={"PATH": ""})
    assert found.path == own


async def test_configured_binary_wins(tmp_path: Path, programs: dict[Path, str]) -> None:
    install(tmp_path / "1", programs, "aria2 version 1.36.0")
    named = install(tmp_path / "2", programs, "aria2 version 1.37.0")
    known = install(tmp_path / "3", programs, "aria2 version 1.37.0")
    environ = {"PATH": f"{tmp_path}/1", VARIABLE: str(named)}
    assert (await locate(environ=environ)).path == named
    assert (await locate(known, environ=environ)).path == known


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ("aria2 version 1.35.0", "is aria2 1.35.0; resuming downloads safely needs 1.36"),
        ("Aria2 Next version 2.5.7", "is version 2.5.7, which cannot resume"),
        ("aria2 version 3.0.9", "is version 3.0.9, which cannot resume"),
        ("--no-conf --version", "is not aria2c"),
    ],
)
async def test_configured_binary_must_be_suitable(
    tmp_path: Path, programs: dict[Path, str], answer: str, reason: str
) -> None:
    good = install(tmp_path / "1", programs, "aria2 version 1.37.0")
    named = install(tmp_path / "2", programs, answer)
    with pytest.raises(StartFailed) as failed:
        await locate(environ={"PATH": str(good.parent), VARIABLE: str(named)})
    assert str(named) in failed.value.detail
    assert reason in failed.value.detail
    assert f"${VARIABLE}" in failed.value.detail


async def test_configured_binary_must_exist_and_run(tmp_path: Path, programs: dict[Path, str]) -> None:
    with pytest.raises(StartFailed, match="does not exist"):
        await locate(environ={VARIABLE: str(tmp_path / "nothing")})
    with pytest.raises(StartFailed, match="does not exist"):
        await locate(tmp_path, environ={})
    plain = install(tmp_path / "1", programs, "aria2 version 1.37.0")
    plain.chmod(0o644)
    with pytest.raises(StartFailed, match="may not be executed"):
        await locate(plain, environ={})
    script = install(tmp_path / "2", programs, "aria2 version 1.37.0", head=b"#!/bin/sh")
    with pytest.raises(StartFailed, match="is a script"):
        await locate(script, environ={})


async def test_missing_aria2c_error_explains_how_to_install_it(tmp_path: Path, programs: dict[Path, str]) -> None:
    install(tmp_path / "1", programs, "aria2 version 1.18.1")
    with pytest.raises(StartFailed) as failed:
        await locate(environ={"PATH": str(tmp_path / "1")})
    for part in ("1.18.1", "apt install aria2", "brew install aria2", "choco install aria2"):
        assert part in failed.value.detail


async def test_file_that_cannot_be_executed_is_refused(tmp_path: Path) -> None:
    broken = tmp_path / "aria2c"
    broken.write_bytes(b"\x7fELF nonsense")
    broken.chmod(0o755)
    with pytest.raises(StartFailed, match="cannot be executed"):
        await locate(broken, environ={})


async def test_program_that_is_not_aria2_is_refused() -> None:
    with pytest.raises(StartFailed, match="is not aria2c"):
        await locate(Path("/bin/echo"), environ={})


@pytest.mark.integration
async def test_real_binaries_are_accepted() -> None:
    pytest.importorskip("aria2c")
    packaged = await locate(environ={"PATH": ""})
    assert packaged.version == "1.37.0"
    assert packaged.path.name == "aria2c" and "site-packages" in str(packaged.path)
