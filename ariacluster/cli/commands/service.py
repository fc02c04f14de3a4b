"""`service`: run a node with systemd, as a service of this user, or of the system for root."""

import os
import pwd
import shutil
import subprocess
from importlib import resources
from pathlib import Path
from typing import NamedTuple

import typer

from ariacluster.cli.command_groups import Invocation, command, group
from ariacluster.cli.commands.up_ui_doctor import find
from ariacluster.domain.errors import StartFailed

NAME = "ariacluster.service"

UNIT_PROGRAM = "/opt/ariacluster/bin/ariacluster"
"""The program in the unit files; replaced by the one that is installed."""

USER = "ariacluster"
"""Runs the system service."""

CONFIG = Path("/etc/ariacluster/node.toml")
DOWNLOADS = Path("/srv/aria-cluster")


class Service(NamedTuple):
    """The service of the system or of a user: its unit file, the template for that, and the command that controls it."""

    unit: Path
    template: str
    systemctl: tuple[str, ...]


def add_to(app: typer.Typer) -> None:
    examples = [
        "ariacluster service install       # start a node now, and whenever you log in",
        "sudo ariacluster service install  # start it with the machine, as its own user",
        "ariacluster service remove",
    ]
    services = group("service", "Run a node with systemd.", examples)
    app.add_typer(services)
    command(services, "install", examples=examples[:2])(install)
    command(services, "remove", examples=examples[2:])(remove)


def _service() -> Service:
    if os.geteuid() == 0:
        return Service(Path("/etc/systemd/system", NAME), NAME, ("systemctl",))
    folder = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "systemd", "user")
    return Service(folder / NAME, "user.service", ("systemctl", "--user"))


async def install(invocation: Invocation) -> None:
    """Start a node now and after every restart of this machine.

    As root, it runs as the user `ariacluster`, with its settings in /etc/ariacluster/node.toml. Otherwise it runs as you.
    """
    service, program = _service(), _program()
    if os.geteuid() == 0:
        _prepare_system(program)
    service.unit.parent.mkdir(parents=True, exist_ok=True)
    template = resources.files("ariacluster.cli").joinpath("systemd", service.template).read_text()
    service.unit.write_text(template.replace(UNIT_PROGRAM, program))
    _run(*service.systemctl, "daemon-reload")
    _run(*service.systemctl, "enable", NAME)
    _run(*service.systemctl, "restart", NAME)
    invocation.output.say(
        f"The node is running. Its settings: {CONFIG}" if os.geteuid() == 0 else "The node is running."
    )
    if os.geteuid() != 0 and not _lingers():
        invocation.output.say("It stops when you log out. To keep it running: sudo loginctl enable-linger $USER")
    invocation.output.say("Show the cluster: ariacluster status")
    invocation.output.say(f"Remove the service: {'sudo ' if os.geteuid() == 0 else ''}ariacluster service remove")


async def remove(invocation: Invocation) -> None:
    """Stop the node and remove its service. Downloads, settings and the node's data stay."""
    service = _service()
    if not service.unit.exists():
        raise StartFailed(f"No service is installed: {service.unit} does not exist.")
    _run(*service.systemctl, "disable", "--now", NAME)
    service.unit.unlink()
    _run(*service.systemctl, "daemon-reload")
    invocation.output.say("The service is removed. Downloads, settings and the node's data are still there.")


def _program() -> str:
    """Return the path of `ariacluster`. The system service cannot read home folders."""
    program = str(Path(find("ariacluster") or "ariacluster").resolve())
    if os.geteuid() == 0 and program.startswith(("/home/", "/root/", "/run/user/")):
        raise StartFailed(
            f"The system service can't run {program}, because it is in a home folder. Install Aria Cluster elsewhere, for "
            "example with: python3 -m venv /opt/ariacluster && /opt/ariacluster/bin/pip install ."
        )
    return program


def _prepare_system(program: str) -> None:
    """Create the user, the download folder and the settings, if they do not exist."""
    try:
        user = pwd.getpwnam(USER)
    except KeyError:
        home = "/var/lib/ariacluster"
        _run("useradd", "--system", "--home-dir", home, "--shell", "/usr/sbin/nologin", USER)
        user = pwd.getpwnam(USER)
    if not CONFIG.exists():
        CONFIG.parent.mkdir(parents=True, exist_ok=True)
        CONFIG.write_text(f'# All settings: {program} up --help\ndir = "{DOWNLOADS}"\n')
    if not DOWNLOADS.exists():
        DOWNLOADS.mkdir(parents=True)
        os.chown(DOWNLOADS, user.pw_uid, user.pw_gid)


def _lingers() -> bool:
    """Return whether systemd keeps this user's services running after logout."""
    return Path("/var/lib/systemd/linger", pwd.getpwuid(os.getuid()).pw_name).exists()


def _run(*words: str) -> None:
    """Run a system command. Raise `StartFailed` with its error message."""
    if shutil.which(words[0]) is None:
        raise StartFailed(f"{words[0]} is not installed. This command needs a system with systemd.")
    ran = subprocess.run(words, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise StartFailed(f"`{' '.join(words)}` failed: {ran.stderr.strip() or f'exit code {ran.returncode}'}")
