"""Finds other installed Python versions and installs the state machine's dependencies for them."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]

NEEDS = ("msgspec==0.22.0", "sortedcontainers==2.4.0", "structlog")
"""Pinned to the oldest supported versions (pyproject.toml): the cluster state must not depend on them either."""


class Python(NamedTuple):
    """`packages`: the folder that has `NEEDS` for it."""

    version: str
    program: str
    packages: Path

    def run(self, script: Path, *arguments: str) -> subprocess.Popen[str]:
        path = os.pathsep.join((str(self.packages), str(ROOT), str(ROOT / "node")))
        env = {"PATH": os.environ["PATH"], "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1", "LC_ALL": "C"}
        return subprocess.Popen(
            [self.program, str(script), *arguments], env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )


def own_folder() -> Path | None:
    """Return the folder with `bin` and `lib` of the running Python, or None if that is the distribution's Python.

    A test copies it to its machine, whose distribution may only have a Python that is too old.
    """
    folder = Path(sys.base_prefix).resolve()
    return None if folder == Path("/usr") else folder


def others(folder: Path) -> tuple[list[Python], list[str]]:
    """Return one Python per other supported minor version, and the reasons why any are unusable.

    `folder` caches their packages between runs.
    """
    found: dict[str, Python] = {}
    problems = []
    for program in _programs():
        wanted = subprocess.run(
            [program, "-c", "import sys; print('%d.%d' % sys.version_info[:2])"],
            capture_output=True,
            text=True,
            check=False,
        )
        version = wanted.stdout.strip()
        if wanted.returncode or version in found or version == "{}.{}".format(*sys.version_info):
            continue
        packages = folder / f"python{version}"
        if problem := _install(packages, version):
            problems.append(f"Python {version}: {problem}")
        else:
            found[version] = Python(version, program, packages)
    return list(found.values()), problems


def _programs() -> Iterator[str]:
    """Search the PATH and the folders of pyenv and uv."""
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"))
    for minor in range(14, 20):
        yield from filter(None, [shutil.which(f"python3.{minor}")])
        yield from map(str, sorted(pyenv.glob(f"versions/3.{minor}.*/bin/python")))
        yield from map(str, sorted(Path.home().glob(f".local/share/uv/python/cpython-3.{minor}.*/bin/python3")))


def _install(packages: Path, version: str) -> str:
    """Install `NEEDS` with this Python's pip. Return the error, if any."""
    if (packages / "+".join(NEEDS)).exists():
        return ""
    done = subprocess.run(
        [
            sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--upgrade", "--target",
            str(packages), "--python-version", version, "--only-binary=:all:", *NEEDS,
        ],
        capture_output=True,
        text=True,
        check=False,
    )  # fmt: skip
    if done.returncode:
        return (done.stderr.strip().splitlines() or ["pip failed"])[-1]
    (packages / "+".join(NEEDS)).touch()
    return ""
