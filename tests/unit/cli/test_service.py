"""`service`: the definitions for Windows and macOS, and its refusals. `integration/system/test_service*.py` run nodes."""

import sys
from pathlib import Path

import pytest

from ariacluster.cli.main import main
from ariacluster.host.autostart import systemd
from tests.support.service_managers import pretending


@pytest.mark.parametrize("has_systemd", [False, True])
def test_without_systemd_of_the_user_the_error_names_other_ways(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], has_systemd: bool
) -> None:
    for name in ("PATH", "HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr(systemd, "SYSTEMD_RUNS", tmp_path if has_systemd else tmp_path / "missing")
    assert main(["service", "install", "--name", "nas"]) == 1
    error = capsys.readouterr().err
    assert "`ariacluster up --name=nas`" in error
    assert ("`sudo ariacluster service install --name=nas`" in error) is has_systemd
    assert not list(tmp_path.iterdir())


HOME = "Zoë & <Co>"


def test_task_starts_at_logon_without_administrator_window_or_limits(tmp_path: Path) -> None:
    with pretending("windows", tmp_path / HOME) as manager:
        assert main(["service", "install"]) == 1
    task = manager.tasks["Aria Cluster for zoë"]
    expected = {
        "Triggers/LogonTrigger/UserId": "PC\\zoë",
        "Principals/Principal/UserId": "PC\\zoë",
        "Principals/Principal/LogonType": "InteractiveToken",
        "Principals/Principal/RunLevel": "LeastPrivilege",
        "Settings/DisallowStartIfOnBatteries": "false",
        "Settings/StopIfGoingOnBatteries": "false",
        "Settings/ExecutionTimeLimit": "PT0S",
        "Actions/Exec/Command": f'"{Path(sys.executable).parent}/pythonw.exe"',
    }
    namespaces = {"": "http://schemas.microsoft.com/windows/2004/02/mit/task"}
    assert {path: task.findtext(path, "", namespaces) for path in expected} == expected
    arguments = task.findtext("Actions/Exec/Arguments", "", namespaces)
    assert arguments.endswith(f'up --config "{tmp_path / HOME}/.config/ariacluster/node.toml"')


def test_daemon_runs_as_the_user_and_saves_outside_of_downloads(tmp_path: Path) -> None:
    with pretending("macos", tmp_path / HOME) as manager:
        assert main(["service", "install"]) == 1
    daemon, settings = manager.daemons["system/ariacluster.zoë"], tmp_path / HOME / ".config/ariacluster/node.toml"
    assert (daemon["UserName"], daemon["RunAtLoad"], daemon["KeepAlive"]) == ("zoë", True, {"SuccessfulExit": False})
    assert daemon["ProgramArguments"][-3:] == ["up", "--config", str(settings)]
    assert daemon["EnvironmentVariables"]["HOME"] == str(tmp_path / HOME)
    assert 'dir = "~/aria-cluster"' in settings.read_text()


@pytest.mark.parametrize(
    ("folder", "is_protected"), [("~/Downloads/x", True), ("/Volumes/Disk", True), ("~/Movies", False)]
)
def test_failed_daemon_names_full_disk_access_for_a_protected_folder(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], folder: str, is_protected: bool
) -> None:
    with pretending("macos", tmp_path):
        assert main(["service", "install", "--dir", folder]) == 1
    error = capsys.readouterr().err
    assert "can't start. Not run." in error and ("Full Disk Access" in error) is is_protected


@pytest.mark.parametrize("command", [["install", "--name=mac"], ["remove"]])
def test_sudo_is_refused_on_macos_before_root_owns_a_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], command: list[str]
) -> None:
    with pretending("macos", tmp_path, user="root"):
        assert main(["service", *command]) == 1
    assert f"`ariacluster service {' '.join(command)}` without sudo" in " ".join(capsys.readouterr().err.split())
    assert [path.name for path in tmp_path.rglob("*")] == ["daemons"]


@pytest.mark.parametrize("system", ["windows", "macos"])
def test_remove_without_a_service_fails(tmp_path: Path, capsys: pytest.CaptureFixture[str], system: str) -> None:
    with pretending(system, tmp_path):
        assert main(["service", "remove"]) == 1
    error = capsys.readouterr().err
    assert "No service is installed" in error and "Ctrl-C" in error


@pytest.mark.parametrize("has_system_service", [False, True])
def test_remove_suggests_sudo_only_for_a_system_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], has_system_service: bool
) -> None:
    for name in ("HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr(systemd.SystemService, "unit", tmp_path if has_system_service else tmp_path / "missing")
    assert main(["service", "remove"]) == 1
    error = capsys.readouterr().err
    assert ("use sudo" in error, "Ctrl-C" in error) == (has_system_service, not has_system_service)
