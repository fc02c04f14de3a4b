"""`up`, `ui` and `doctor` start other programs with the same arguments."""

import os
import sys
from pathlib import Path

import pytest

from ariacluster.cli.commands import up_doctor
from ariacluster.cli.main import main
from ariacluster.installed_programs import NODE_PROGRAM, find_program


class Started(Exception):
    """In the place of the process that would be another one now."""


@pytest.mark.parametrize("arguments", [[], ["--name", "a b", "--port=1", "--no-ui"], ["--on-arrival", "--help"]])
def test_up_passes_all_arguments_on(arguments: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[str] = []

    def execv(program: str, given: list[str]) -> None:
        seen[:] = [program, *given, os.environ["ARIACLUSTER_PROG"]]
        raise Started

    monkeypatch.setenv("ARIACLUSTER_PROG", "")
    monkeypatch.setattr(os, "execv", execv)
    monkeypatch.setattr(up_doctor, "find_program", lambda _: "/bin/node-program")
    with pytest.raises(Started):
        main(["up", *arguments])
    assert seen == ["/bin/node-program", "/bin/node-program", *arguments, "ariacluster up"]


def test_help_of_up_is_grouped_and_needs_no_node(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(up_doctor, "find_program", lambda _: None)
    assert main(["up", "--help"]) == 0
    shown = capsys.readouterr().out
    assert "\nOptions:\n  --dir FOLDER" in shown and "\nHTTPS:\n  --tls-cert FILE" in shown


def test_find_prefers_the_program_installed_with_this_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("beside", "path"):
        (tmp_path / name).mkdir()
        (tmp_path / name / NODE_PROGRAM).write_text("#!/bin/sh\n")
        (tmp_path / name / NODE_PROGRAM).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setattr(sys, "argv", ["/nowhere/ariacluster"])
    monkeypatch.setattr("sysconfig.get_path", lambda _: "/nowhere")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "beside" / "python"))
    assert find_program(NODE_PROGRAM) == str(tmp_path / "beside" / NODE_PROGRAM)
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    assert find_program(NODE_PROGRAM) == str(tmp_path / "path" / NODE_PROGRAM)


def test_missing_program_is_reported_in_one_sentence(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(up_doctor, "find_program", lambda _: None)
    assert main(["up"]) == 1
    assert capsys.readouterr().err.startswith("error: The program ariacluster-node is not installed")
    monkeypatch.setattr(up_doctor, "find_program", lambda _: "/nowhere/ariacluster-node")
    assert main(["up"]) == 1
    assert "No such file" in capsys.readouterr().err
