"""A private, offline Docker daemon in temporary namespaces, with its data in memory.

No registry is used. The base image is built from the machine's Debian packages, the Python of the tests, and the required
wheels. Packages and wheels are kept in the user's cache folder, because building them takes longer than the test.
"""

import asyncio
import functools
import hashlib
import os
import secrets
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from signal import SIGKILL
from typing import Any

import msgspec
import platformdirs
import psutil

from tests.lab.available import namespaces, path
from tests.support import cgroups, processes, pythons
from tests.support.commands import ROOT, Failed, output_of
from tests.support.waiting import until

ASKED_FOR = "TEST_DOCKER"
"""1: fail instead of skipping if Docker is missing. 0: always skip."""

BASE = "base:with-wheels"
_PACKAGES = ("ca-certificates", "python3", "python3-venv", "aria2", "tini")
_MEMORY_BYTES = 3_000_000_000

# Docker's sockets have long names and socket paths are limited to 107 bytes, so it gets a private /run.
_DAEMON = """
ip link set lo up
mount --make-rprivate /
mount -t tmpfs -o size=2g tmpfs "$1/root"
mount -t tmpfs tmpfs /run
exec dockerd --data-root "$1/root" --exec-root /run/docker --pidfile /run/docker.pid --host "unix://$1/sock" \
    --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "/$2"
"""

_WITH_PYTHON = """
FROM base:plain
COPY . /usr/local
"""

_WITH_WHEELS = """
FROM base:python
COPY . /wheels
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
"""


@functools.cache
def missing() -> str | None:
    """Return why no daemon can be started, or None."""
    if os.environ.get(ASKED_FOR) == "0":
        return f"{ASKED_FOR} is 0"
    if sys.platform != "linux" or os.geteuid() != 0:
        return "a Docker daemon of our own needs root on Linux"
    needs = {"dockerd": "docker.io", "docker": "docker.io", "docker-compose": "docker-compose", "ip": "iproute2"}
    needs |= {"mmdebstrap": "mmdebstrap", "iptables": "iptables", "nsenter": "util-linux"}
    if lacking := {package for program, package in needs.items() if not shutil.which(program, path=path())}:
        return f"missing programs: apt-get install {' '.join(sorted(lacking))}"
    if psutil.virtual_memory().available < _MEMORY_BYTES:
        return f"the in-memory disk needs {_MEMORY_BYTES // 10**9} GB of free memory"
    return None


class Docker:
    """A running daemon. `project` is the compose project name."""

    def __init__(self, folder: Path, pid: int, project: str) -> None:
        self.project = project
        self._folder = folder
        self._pid = pid

    async def docker(self, *words: str) -> str:
        """Run `docker` and return its output. Raise `Failed` if it fails."""
        return await self._run("docker", *words)

    async def compose(self, *words: str) -> str:
        """Run compose with the checkout's compose.yaml."""
        return await self._run("docker-compose", "--file", "compose.yaml", "--project-name", self.project, *words)

    async def shell(self, command: str, uid: int) -> str:
        """Run a command line in the terminal of a user. Debian has `docker compose` only as a program of its own."""
        alias = 'docker() { if [ "$1" = compose ]; then shift; docker-compose "$@"; else command docker "$@"; fi; }'
        user = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
        user += ["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]  # to reach the daemon's socket
        return await self._run(*user, "script", "--quiet", "--return", "--command", f"{alias}\n{command}", os.devnull)

    async def near(self, *command: str | Path) -> str:
        """Run a command in the daemon's network namespace and return its output."""
        return await output_of("nsenter", f"--target={self._pid}", "--net", *command)

    async def inspect(self, name: str) -> Any:
        """Return the details of a container or image."""
        [known] = msgspec.json.decode(await self.docker("inspect", name))
        return known

    async def _run(self, *words: str) -> str:
        environment = {
            "DOCKER_HOST": f"unix://{self._folder}/sock",
            "DOCKER_CONFIG": str(self._folder / "config"),
            "DOCKER_BUILDKIT": "0",  # its plugin is not in Debian
            "COMPOSE_DOCKER_CLI_BUILD": "0",
        }
        return await output_of(*words, env=environment)


@asynccontextmanager
async def daemon(folder: Path) -> AsyncIterator[Docker]:
    """Run a daemon that has the image `BASE`. Raise `Failed` with the end of its log if it doesn't start."""
    plain, wheels = await _plain(folder), await _wheels(folder)
    (folder / "root").mkdir(parents=True)
    cgroup = cgroups.new_name()
    process = await processes.start(
        [*namespaces(), "sh", "-ec", _DAEMON, "sh", folder, cgroup], folder, name="dockerd", env={"PATH": path()}
    )
    try:
        try:
            await process.wait_for_text("API listen on")
        except AssertionError as error:
            raise Failed(str(error)) from None
        [inside] = await asyncio.to_thread(psutil.Process(process.pid).children)
        docker = Docker(folder, inside.pid, f"test{secrets.token_hex(3)}")
        await docker.docker("import", str(plain), "base:plain")
        recipe = folder / "Dockerfile"
        if python := pythons.own_folder():
            recipe.write_text(_WITH_PYTHON)
            await docker.docker("build", "--quiet", "--tag", "base:python", "--file", str(recipe), str(python))
        else:
            await docker.docker("tag", "base:plain", "base:python")
        recipe.write_text(_WITH_WHEELS)
        await docker.docker("build", "--quiet", "--tag", BASE, "--file", str(recipe), str(wheels))
        yield docker
    finally:
        await process.signal_family(SIGKILL)  # includes the namespace's init, which takes the rest with it
        await process.stop()
        await until(lambda: cgroups.remove(cgroup), "the cgroups are removed")


async def _plain(folder: Path) -> Path:
    """Return an archive of a minimal Debian root file system."""
    release = dict(line.split("=", 1) for line in Path("/etc/os-release").read_text().splitlines() if "=" in line)
    suite = release["VERSION_CODENAME"].strip('"')
    kept = _cache() / f"{suite}-{'-'.join(_PACKAGES)}.tar"
    if not kept.exists():
        fresh = kept.with_suffix(".new.tar")
        made = await processes.start(
            ["mmdebstrap", "--variant=minbase", f"--include={','.join(_PACKAGES)}", suite, fresh],
            folder,
            name="mmdebstrap",
        )
        try:
            if await made.wait(timeout=300):
                raise Failed(f"no base image could be made: {await made.text()}")
        finally:
            await made.stop()
        fresh.replace(kept)
    return kept


async def _wheels(folder: Path) -> Path:
    """Fetch the runtime and build dependencies for the Python of the base image."""
    lock = ROOT / "requirements.lock"
    kept = _cache() / f"wheels-{sys.implementation.cache_tag}-{hashlib.sha256(lock.read_bytes()).hexdigest()[:16]}"
    if not kept.exists():
        fresh = folder / "wheels"
        pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--wheel-dir", str(fresh)]
        await output_of(*pip, "--constraint", lock, ROOT, "setuptools")
        for ours in fresh.glob("ariacluster-*"):
            ours.unlink()
        await asyncio.to_thread(shutil.copytree, fresh, kept)
    return kept


def _cache() -> Path:
    folder = Path(platformdirs.user_cache_dir("ariacluster-tests"))
    folder.mkdir(parents=True, exist_ok=True)
    return folder
