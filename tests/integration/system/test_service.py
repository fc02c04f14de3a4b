"""`config/ariacluster.service`: static checks, and a sandboxed node under a real systemd."""

import contextlib
import re
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from tests.support import pythons, systemd
from tests.support.commands import Failed
from tests.support.documentation.commands import blocks_of, commands_of, outputs_of
from tests.support.systemd import Systemd
from tests.support.waiting import guard, until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
UNIT = ROOT / "config" / "ariacluster.service"
INSTALLED = "/opt/ariacluster/bin/ariacluster"
ARIACLUSTER = Path(sys.executable).with_name("ariacluster")
MOST_EXPOSED = 1.5
"""Score of `systemd-analyze security`, out of 10. The node needs network access and little else."""

# Use this checkout and its Python instead of an installed program, with shorter delays.
HERE = f"""
[Service]
ExecStart=
ExecStart={ARIACLUSTER} up --no-mdns --no-dht --allow-local
ProtectHome=tmpfs
BindReadOnlyPaths={" ".join(systemd.BROUGHT)}
RestartSec=100ms
"""

INSTALLATION, MAINTENANCE, SYSTEM = "docs/installation.md", "docs/maintenance.md", "docs/system-service.md"
SECTIONS = {
    "install": ((INSTALLATION, "Install on Linux, Windows or macOS"), (SYSTEM, "Install as a system service")),
    "change a setting": ((INSTALLATION, "Change a setting"), (SYSTEM, "Change a setting")),
    "update": ((MAINTENANCE, "Update, back up and uninstall"), (SYSTEM, "Update")),
    "back up": ((MAINTENANCE, "Back up"), (SYSTEM, "Back up")),
    "uninstall": ((MAINTENANCE, "Uninstall"), (SYSTEM, "Uninstall")),
}
"""The page and heading that describe each step: for a user's own service, and for the system service."""
RELEASE = """cd ~/author && sed -i 's/^__version__ = .*/__version__ = "{}"/' ariacluster/__init__.py &&
git -c user.name=Ann -c user.email=ann@example.org commit -am release && git push"""

PAGE = ["curl", "--fail", "--silent", "--noproxy", "*", "--max-time", "10", "http://127.0.0.1:8080/"]

analyzed = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not here")


def without_link(output: str) -> str:
    return re.sub(r"(?<=Open the web app:)\s+http\S+", " LINK", output)


def analyze(*words: str | Path) -> str:
    return subprocess.run(
        ["systemd-analyze", *words], check=True, capture_output=True, text=True, timeout=guard()
    ).stderr


@analyzed
def test_unit_file_is_valid(tmp_path: Path) -> None:
    text = UNIT.read_text()
    assert f'ExecStart="{INSTALLED}" up\n' in text
    (tmp_path / UNIT.name).write_text(text.replace(INSTALLED, str(ARIACLUSTER)))
    assert analyze("verify", "--man=no", tmp_path / UNIT.name) == ""


@analyzed
def test_service_is_sandboxed() -> None:
    try:
        ran = subprocess.run(
            ["systemd-analyze", "security", "--offline=yes", "--no-pager", UNIT],
            check=True, capture_output=True, text=True, timeout=guard(),
        )  # fmt: skip
    except subprocess.CalledProcessError as error:
        pytest.skip(f"this systemd cannot analyze unit files: {error.stderr}")
    level = re.search(r"exposure level for ariacluster.service: ([0-9.]+)", ran.stdout)
    assert level and float(level[1]) <= MOST_EXPOSED, ran.stdout


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[Systemd]:
    if why_not := systemd.missing():
        pytest.skip(f"no systemd of our own: {why_not}")
    async with contextlib.AsyncExitStack() as stack:
        try:
            running = await stack.enter_async_context(systemd.booted(tmp_path / "root"))
        except Failed as error:
            pytest.skip(f"no systemd of our own: {error}")
        yield running


@pytest.fixture
async def system(machine: Systemd) -> Systemd:
    await machine.write(f"/etc/systemd/system/{UNIT.name}.d/here.conf", HERE)
    await machine.run(ARIACLUSTER, "service", "install")
    return machine


async def test_user_who_installs_with_sudo_needs_no_token(system: Systemd) -> None:
    async def install_as(user: str) -> None:
        uid = (await system.run("id", "-u", user)).strip()
        await system.run("env", f"SUDO_USER={user}", f"SUDO_UID={uid}", ARIACLUSTER, "service", "install")
        await until(lambda: is_up(system), "it says that it is up")

    async def status_codes() -> list[str]:
        curl = ["curl", "--silent", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}"]
        return [await system.run("runuser", "-u", user, "--", *curl, "localhost:8000/tasks") for user in users]

    users = ["ann", "bob", "root"]
    for user in users[:2]:
        await system.run("useradd", user)
    await install_as("root")
    assert await status_codes() == ["401", "401", "401"]
    for user in users[:2]:  # The first one stays the owner.
        await install_as(user)
        assert await status_codes() == ["200", "401", "401"]


async def start(system: Systemd) -> None:
    """Start the service. On failure, raise with the node's last output."""
    try:
        await system.run("systemctl", "start", UNIT.name)
    except Failed as error:
        text = await system.run("journalctl", "--no-pager", "--lines=30", f"--unit={UNIT.name}")
        raise Failed(f"{error}\n{text}") from None


async def is_up(system: Systemd) -> bool:
    shown = await system.show(UNIT.name, "ActiveState", "StatusText")
    return shown["ActiveState"] == "active" and shown["StatusText"].startswith("up in cluster")


async def test_service_runs_and_restarts_only_after_recoverable_failures(system: Systemd) -> None:
    await start(system)
    shown = await system.show(UNIT.name, "ActiveState", "MainPID")
    assert shown["ActiveState"] == "active", "it reported readiness"
    await until(lambda: is_up(system), "it says that it is up")

    status = await system.run("cat", f"/proc/{shown['MainPID']}/status")
    assert re.search(r"^NoNewPrivs:\s1$", status, re.M) and re.search(r"^Seccomp:\s2$", status, re.M)
    assert re.search(r"^CapBnd:\s0+$", status, re.M) and not re.search(r"^Uid:\s0\s", status, re.M)

    # The web app runs in the same service.
    async def page() -> str:
        try:
            return await system.run("runuser", "-u", "ariacluster", "--", *PAGE)
        except Failed:  # the web app starts after the node
            return ""

    assert "Aria Cluster" in await until(page, "the web app answers")

    # Downloads work, with aria2c in the same sandbox.
    await system.run("systemd-run", "--unit=origin", "python3", "-m", "http.server", "9000", "--directory", str(ROOT))
    added = await system.run(ARIACLUSTER, "-o", "json", "add", "http://127.0.0.1:9000/LICENSE")

    async def here() -> str:
        try:
            return await system.run("cat", "/srv/aria-cluster/LICENSE")
        except Failed:
            return ""

    try:
        assert await until(here, "the file is there") == (ROOT / "LICENSE").read_text()
    except TimeoutError:
        pytest.fail(f"{added}\n{await system.run('journalctl', '--no-pager', f'--unit={UNIT.name}')}")
    modes = await system.run("stat", "--format=%a %U", "/var/lib/ariacluster", "/srv/aria-cluster/LICENSE")
    assert modes.splitlines() == ["700 ariacluster", "640 ariacluster"]

    # After a kill, systemd restarts the node with its data.
    await system.run("systemctl", "kill", "--kill-who=main", "--signal=KILL", UNIT.name)

    async def again() -> bool:
        return (await system.show(UNIT.name, "NRestarts"))["NRestarts"] == "1" and await is_up(system)

    await until(again, "it is started again")
    tasks = msgspec.json.decode(await system.run(ARIACLUSTER, "-o", "json", "ls"))
    assert [task["status"] for task in tasks] == ["completed"]

    # A stop is graceful and leaves no process.
    await system.run("systemctl", "stop", UNIT.name)
    shown = await system.show(UNIT.name, "ActiveState", "Result", "ExecMainStatus")
    assert shown == {"ActiveState": "inactive", "Result": "success", "ExecMainStatus": "0"}
    with pytest.raises(Failed):
        await system.run("pgrep", "aria2c")

    # Temporary errors cause a restart.
    await system.run("chown", "root", "/srv/aria-cluster")
    with pytest.raises(Failed, match="Choose another folder"):
        await system.run(ARIACLUSTER, "service", "install")
    await system.run("chown", "ariacluster", "/srv/aria-cluster")
    await until(lambda: is_up(system), "it is up once its folder can be written")
    await system.run("systemctl", "stop", UNIT.name)

    # Options are saved only if they are valid, and the sandbox follows the folders.
    saved = await system.run("cat", "/etc/ariacluster/node.toml")
    for option, error in (("--slots=0", "Invalid slots"), ("--dir=/home/ann/x", "in a home folder")):
        with pytest.raises(Failed, match=error):
            await system.run(ARIACLUSTER, "service", "install", option)
    assert await system.run("cat", "/etc/ariacluster/node.toml") == saved
    await system.run("env", "--chdir=/srv", ARIACLUSTER, "service", "install", '--dir=my "50%h"', "--data=my data")
    await system.run("ls", '/srv/my "50%h"/.ariacluster', "/srv/my data/owner-token")
    await system.run("systemctl", "stop", UNIT.name)

    # The node may write to its Hugging Face cache, and to the former one, where it must remove its links.
    with pytest.raises(Failed, match="--hf-cache /srv/huggingface"):
        await system.run(ARIACLUSTER, "service", "install", "--hf-cache=on")
    for setting in ("/srv/huggingface", "off"):
        await system.run(ARIACLUSTER, "service", "install", f"--hf-cache={setting}")
        assert "/srv/huggingface" in (await system.show(UNIT.name, "ReadWritePaths"))["ReadWritePaths"]
    assert (await system.run("stat", "--format=%U", "/srv/huggingface")).strip() == "ariacluster"
    await system.run("systemctl", "stop", UNIT.name)

    # Permanent errors cause no restart.
    await system.write("/etc/ariacluster/node.toml", "slot = 3\n")
    with pytest.raises(Failed, match="Did you mean 'slots'"):
        await start(system)
    shown = await system.show(UNIT.name, "ActiveState", "ExecMainStatus", "NRestarts")
    assert shown == {"ActiveState": "failed", "ExecMainStatus": "2", "NRestarts": "0"}

    await system.run(ARIACLUSTER, "service", "remove")
    with pytest.raises(Failed):
        await system.run("systemctl", "cat", UNIT.name)
    assert "slot" in await system.run("cat", "/etc/ariacluster/node.toml"), "settings stay"


@pytest.mark.needs_sources
@pytest.mark.timeout(900)
@pytest.mark.skipif(not all(map(shutil.which, ("git", "pipx", "sudo"))), reason="needs git, pipx and sudo")
async def test_installation_guide_works_as_written(machine: Systemd) -> None:
    """Installs the last commit and its dependencies."""
    for name in ("/etc/hosts", "/etc/resolv.conf"):  # often mounts, which the copy of the machine lacks
        await machine.write(name, Path(name).read_text())
    await machine.write("/etc/sudoers.d/ann", "Defaults !env_reset, !fqdn\nann ALL=NOPASSWD: ALL\n")
    await machine.run("useradd", "--create-home", "ann")
    if python := pythons.own_folder():
        await machine.run("cp", "--archive", f"{python}/.", "/opt/python-of-ann")
        await machine.run("ln", "--symbolic", "--force", "/opt/python-of-ann/bin/python3", "/usr/local/bin/")
    await machine.run("git", "init", "--bare", "--initial-branch=main", "/home/ann/upstream")
    await machine.run("git", "-C", "/home/ann/upstream", "fetch", "--depth=1", ROOT, "HEAD:main")
    await machine.run("git", "clone", "/home/ann/upstream", "/home/ann/clone")
    await machine.run("git", "clone", "/home/ann/upstream", "/home/ann/author")
    # Reading the package index takes most of pip's time, so the four installations share one download.
    pip = [sys.executable, "-m", "pip", "download", "--dest=/srv/wheels"]
    await machine.run(*pip, "/home/ann/author", "pip", "setuptools", "wheel", online=True)
    await machine.run("chown", "-R", "ann", "/home/ann")
    session = ["--uid=ann", "-pDelegate=yes", "-pRuntimeDirectory=ann", "-EXDG_RUNTIME_DIR=/run/ann"]
    await machine.run("systemd-run", *session, systemd.SYSTEMD, "--user")

    async def run(command: str) -> str:
        login = "export PATH=~/.local/bin:/usr/local/bin:/usr/bin XDG_RUNTIME_DIR=/run/ann PIPX_DEFAULT_PYTHON=python3"
        login += " PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/wheels; unset XDG_DATA_HOME XDG_CONFIG_HOME; cd ~/clone"
        return await machine.run("runuser", "ann", "-c", f"{login}; {command}")

    async def is_ready() -> bool:
        return "ready" in await run("curl -fso /dev/null localhost:8000/readyz && echo ready || true")

    async def follow(step: str, sudo: bool) -> None:
        page, heading = SECTIONS[step][sudo]
        output = ""
        for command in commands_of(page, heading):
            output = await run(f"exec 2>&1; {command}")
            left.discard(command)
        assert list(map(without_link, blocks_of(page, "text", heading))) in ([], [without_link(output)])
        if step != "uninstall":
            await until(is_ready, f"the service is ready after the step '{step}'")

    left = {command for page in (INSTALLATION, MAINTENANCE, SYSTEM) for command in commands_of(page)}
    await machine.run("systemd-run", "python3", "-m", "http.server", "9000", "--directory", ROOT)
    for sudo, folder, version in ((False, "~/Media", "9.1"), (True, "/srv/media", "9.2")):
        await follow("install", sudo)
        assert "Aria Cluster" in await run("curl -fsS localhost:8080")
        await follow("change a setting", sudo)
        if not sudo:
            command, sample = next(iter(outputs_of("docs/getting-started.md").items()))
            shown = without_link(await run(f"exec 2>&1; {command}"))
            assert shown == without_link(sample).replace("/home/you", "/home/ann")
        download = f"{'sudo ' * sudo}ariacluster add --watch http://127.0.0.1:9000/LICENSE"
        await run(f"{download} && ls {folder}/LICENSE")
        doctor = "sudo ariacluster doctor --config /etc/ariacluster/node.toml" if sudo else "ariacluster doctor"
        assert folder.lstrip("~") in await run(f"{doctor} || true")
        await run(RELEASE.format(version))
        await follow("update", sudo)
        assert f'"version":"{version}"' in await run("curl -fsS localhost:8000/status")
        await run(f"sudo rm -r {folder}")  # the backup is restored without the disk
        await follow("back up", sudo)
        assert "LICENSE" in await run("ariacluster ls")
        await run(download)
        await follow("uninstall", sudo)
        assert not await is_ready()
        assert await run(f"ls {folder}") == "LICENSE\n"
        assert await run("sudo find ~/.config ~/.local /etc /opt /var/lib -maxdepth 4 -name 'ariacluster*'") == ""
    assert left == set()
