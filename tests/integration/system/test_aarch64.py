"""A node on aarch64, as on many NAS boxes, under qemu-user. Python and every package are the builds for that processor."""

import hashlib
import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.integration.files.steps import add, ask
from tests.support.commands import ROOT
from tests.support.nodes import Node
from tests.support.servers.origin import serving

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs_sources, pytest.mark.timeout(900)]

FOLDER = ROOT / ".venv" / "aarch64"
PYTHON = FOLDER / "bin" / "python3.14"
PACKAGES = FOLDER / "lib" / "python3.14" / "site-packages"
ARIA2C = PACKAGES / "aria2c" / "bin" / "aria2c"
PATH = f"{os.environ['PATH']}:{ROOT}/.venv/uv/bin"
LOCK = ROOT / "requirements.lock"

ELF_AARCH64 = r"\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00"
ELF_MASK = r"\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff"
"""The bits of `ELF_AARCH64` that count: a program may be for any ABI, and position-independent or not."""

REGISTER = 'mount -t binfmt_misc none "$1" && printf %s "$2" > "$1/register" && shift 2 && exec "$@"'


def emulated(*command: str | Path) -> list[str]:
    """Return a command line under which the kernel starts all programs for aarch64 with qemu, also those of the node.

    Since Linux 6.7, a user namespace has a binfmt_misc of its own. So the machine's stays as it is.
    """
    rule = f":aarch64:M::{ELF_AARCH64}:{ELF_MASK}:{shutil.which('qemu-aarch64')}:"
    script = ["sh", "-c", REGISTER, "sh", "/proc/sys/fs/binfmt_misc", rule]
    libraries = f"QEMU_LD_PREFIX={FOLDER}/aarch64-conda-linux-gnu/sysroot"
    return ["unshare", "--map-root-user", "--mount", *script, "env", libraries, *map(str, command)]


def install() -> None:
    """Install Python and the dependencies for aarch64 into `FOLDER`."""
    shutil.rmtree(FOLDER, ignore_errors=True)
    create = ["micromamba", "create", "--quiet", "--yes", "--platform=linux-aarch64", "--channel=conda-forge"]
    subprocess.run([*create, "--prefix", FOLDER, "python=3.14", "sysroot_linux-aarch64>=2.28"], check=True)
    pip = [
        "uv",
        "pip",
        "install",
        "--quiet",
        "--python",
        sys.executable,
        "--target",
        str(PACKAGES),
        "--constraint",
        str(LOCK),
    ]
    machine = ["--python-platform=aarch64-manylinux_2_28", "--python-version=3.14"]
    subprocess.run(
        [*pip, *machine, "--requirements", ROOT / "pyproject.toml"], check=True, env=os.environ | {"PATH": PATH}
    )
    (PACKAGES / "checkout.pth").write_text(f"{ROOT}\n{ROOT / 'node'}\n{ROOT / 'ui'}\n")


@pytest.fixture(scope="module")
def installed() -> None:
    if platform.machine() != "x86_64" or not all(
        shutil.which(program, path=PATH) for program in ("qemu-aarch64", "micromamba", "uv")
    ):
        pytest.skip("needs an x86-64 machine with qemu-user, micromamba and uv")
    probe = subprocess.run(emulated("true"), capture_output=True, text=True, check=False)
    if probe.returncode:
        pytest.skip(f"needs binfmt_misc in a user namespace (Linux 6.7): {probe.stderr.strip()}")
    stamp = FOLDER / "requirements.lock"
    if not stamp.exists() or stamp.read_bytes() != LOCK.read_bytes():
        install()
        shutil.copy(LOCK, stamp)


def is_packaged_aria2c(process: psutil.Process) -> bool:
    return str(ARIA2C) in process.cmdline() and process.exe().endswith("/qemu-aarch64")


@pytest.mark.usefixtures("installed")
async def test_node_downloads_with_the_packaged_aria2c(tmp_path: Path) -> None:
    content = os.urandom(5_000_000)
    node = Node("nas", tmp_path, "aarch64")
    # With this PATH, the node can't find an aria2c of this machine.
    node.program = emulated(f"PATH={tmp_path}", PYTHON, "-m", "ariacluster_node.main")
    async with serving() as origin:
        url = origin.put("/film.mkv", content)
        origin.throttle("/film.mkv", 100_000)
        await node.start("--no-mdns")
        try:
            await node.ready(timeout=300)
            task = await add(node, url, checksum=f"sha-256={hashlib.sha256(content).hexdigest()}")

            async def has_status(status: str) -> bool:
                return bool((await ask(node, "GET", f"/tasks/{task['id']}"))["status"] == status)

            await node.process.wait_until(lambda: has_status("downloading"), "the download runs", timeout=120)
            [aria2c] = await node.process.descendants(is_packaged_aria2c)
            origin.throttle("/film.mkv", None)
            await node.process.wait_until(lambda: has_status("completed"), "the download is completed", timeout=120)
            assert (node.downloads / "film.mkv").read_bytes() == content
            assert aria2c.io_counters().write_chars >= len(content), "aria2c has written the file"
        finally:
            exit_code = await node.stop()
    assert exit_code == 0
