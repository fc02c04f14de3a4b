"""The Python that `scripts/setup` chooses. The Pythons here run its real checks, but only pretend to install anything."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import ROOT

pytestmark = pytest.mark.integration

GOOD = "sys.version_info = (3, 14)"
OLD = "sys.version_info = (3, 13, 9)"
NO_ENSUREPIP = f"{GOOD}; sys.modules['ensurepip'] = None"
FAILING = "sys.exit(127)"

PYTHON = """
case "$1 $2" in
  "-m venv") mkdir -p .venv/bin && ln -s "$0" .venv/bin/python ;;
  -m* | --version*) ;;
  *) exec "{real}" -IS -c "import sys; {flaw}; ${{@: -1}}" ;;
esac
"""


class Machine:
    """A checkout in a home folder. PATH has only the folders `shims` and `bin` there."""

    def __init__(self, home: Path) -> None:
        self.home = home
        shutil.copytree(ROOT / "scripts", home / "scripts")
        (home / "bin").mkdir()
        for name in ("bash", "dirname", "ln", "mkdir", "rm", "touch"):
            (home / "bin" / name).symlink_to(str(shutil.which(name)))

    def add_program(self, path: str, script: str = "") -> Path:
        program = self.home / path
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f"#!/usr/bin/env bash\n{script}")
        program.chmod(0o755)
        return program

    def add_python(self, path: str, flaw: str = GOOD) -> Path:
        return self.add_program(path, PYTHON.format(real=sys.executable, flaw=flaw))

    def set_up(self, **env: str) -> subprocess.CompletedProcess[str]:
        env |= {"HOME": str(self.home), "PATH": f"{self.home}/shims:{self.home}/bin"}
        return subprocess.run([self.home / "scripts/setup"], env=env, capture_output=True, text=True, check=False)

    def chosen_python(self, **env: str) -> Path:
        done = self.set_up(**env)
        assert done.returncode == 0, done.stderr
        return (self.home / ".venv/bin/python").resolve()


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_python3_is_preferred(machine: Machine) -> None:
    machine.add_python("shims/python3.15")
    default = machine.add_python("bin/python3")
    assert machine.chosen_python() == default


@pytest.mark.parametrize("flaw", [OLD, NO_ENSUREPIP, FAILING])
@pytest.mark.parametrize("name", ["python3", "python3.15"])
def test_unsuitable_python_is_passed_over(machine: Machine, flaw: str, name: str) -> None:
    machine.add_python("shims/python3", flaw)
    suitable = machine.add_python(f"bin/{name}")
    assert machine.chosen_python() == suitable


@pytest.mark.parametrize("folder", ["bin", ".local/bin"])
def test_uv_provides_a_missing_python(machine: Machine, folder: str) -> None:
    downloaded = machine.add_python("downloaded/python")
    machine.add_program(f"{folder}/uv", f"{downloaded} -m venv")
    assert machine.chosen_python() == downloaded


@pytest.mark.parametrize("flaw", [OLD, FAILING])
def test_unusable_environment_is_replaced(machine: Machine, flaw: str) -> None:
    machine.add_python(".venv/bin/python", flaw)
    (machine.home / ".venv/.installed-run").touch()
    suitable = machine.add_python("bin/python3")
    assert machine.chosen_python() == suitable


def test_named_python_is_used_or_refused(machine: Machine) -> None:
    machine.add_python("bin/python3")
    assert machine.set_up(PYTHON=str(machine.add_python("old/python", OLD))).returncode == 1
    named = machine.add_python("new/python")
    assert machine.chosen_python(PYTHON=str(named)) == named


@pytest.mark.parametrize(
    ("flaw", "program", "command"),
    [
        (NO_ENSUREPIP, "apt-get", "apt-get install python3-venv"),
        (OLD, "apt-get", "uv/install.sh"),
        (NO_ENSUREPIP, "wget", "wget "),
    ],
)
def test_error_gives_a_command_for_this_system(machine: Machine, flaw: str, program: str, command: str) -> None:
    machine.add_python("bin/python3", flaw)
    machine.add_program(f"bin/{program}")
    done = machine.set_up()
    assert done.returncode == 1
    assert command in done.stderr.splitlines()[-1]
