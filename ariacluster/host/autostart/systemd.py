"""A node as a service of systemd, either of one user or of the whole system."""

import contextlib
import re
import shlex
import shutil
import time
from collections.abc import Callable, Iterable
from importlib import resources
from pathlib import Path

import psutil

from ariacluster.domain.errors import ConfigError, StartFailed
from ariacluster.host import system_programs
from ariacluster.host.autostart.node_service import NO_SERVICE_ADVICE, Folders, Service, start_failure

NAME = "ariacluster.service"

UNIT_PROGRAM = "/opt/ariacluster/bin/ariacluster"
"""The path of `ariacluster` in the templates of the unit files. `install` replaces it with the real path."""

SYSTEMD_RUNS = Path("/run/systemd/system")
"""A folder that exists if the machine was started with systemd; see sd_booted(3)."""

USER = "ariacluster"
"""The user account that runs the system service."""

SYSTEM_FOLDERS = {"dir": "/srv/aria-cluster", "data": "/var/lib/ariacluster"}
"""The default folders of the system service, as they are in its unit file."""

UNIT_PATHS = re.compile("|".join([UNIT_PROGRAM, *SYSTEM_FOLDERS.values()]))
"""Matches the paths in a template of a unit file that `install` replaces."""

UNIT_ESCAPES = str.maketrans({"%": "%%", "\\": "\\\\", '"': '\\"'})
"""The escapes that a path needs between quotes in a unit file; see systemd.syntax(7)."""

HIDDEN_FOLDERS = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""The folders that the system service can't see, because of `ProtectHome` and `PrivateTmp` in its unit file."""


class _Unit(Service):
    unit: Path
    """The path at which the unit file is installed."""
    template: str
    """The name of the unit file's template in this package."""
    scope: str
    """The option that selects this service for systemctl and journalctl: `--system` or `--user`."""

    def check(self, arguments: list[str]) -> None:
        try:
            self._systemctl("show", "--property=Version")
        except StartFailed as error:
            up = shlex.join(["ariacluster", "up", *arguments])
            if not SYSTEMD_RUNS.is_dir():
                text = f"This machine doesn't run systemd, so nothing was installed. Start the node with `{up}`."
            elif self.is_system:
                text = f"systemd doesn't answer, so nothing was installed. Start the node with `{up}`. {error.detail}"
            else:
                sudo = shlex.join(["sudo", "ariacluster", "service", "install", *arguments])
                text = (
                    "systemd runs no services for your user here, so nothing was installed. That is usual after `su` or "
                    f"`sudo -u`. Start the node with `{up}`, or install it for the whole machine with `{sudo}`."
                )
            raise StartFailed(text) from None

    def install(self, program: Path, folders: Folders) -> None:
        paths = {
            UNIT_PROGRAM: str(program),
            SYSTEM_FOLDERS["dir"]: str(folders.downloads),
            SYSTEM_FOLDERS["data"]: str(folders.data),
        }
        template = resources.files("ariacluster.host.autostart").joinpath(self.template).read_text("utf-8")
        self.unit.parent.mkdir(parents=True, exist_ok=True)
        unit = UNIT_PATHS.sub(lambda found: paths[found[0]].translate(UNIT_ESCAPES), template)
        for cache in dict.fromkeys(filter(None, (folders.hf_cache, folders.former_hf_cache))):
            writable = f'ReadWritePaths="-{str(cache).translate(UNIT_ESCAPES)}"'
            unit = unit.replace("\nProtectSystem=", f"\n{writable}\nProtectSystem=")
        self.unit.write_text(unit, "utf-8")

    def start(self, is_ready: Callable[[], bool]) -> None:
        """Enable and restart the service. Raise `StartFailed` with the node's own error, which systemctl doesn't show."""
        self._systemctl("daemon-reload")
        self._systemctl("enable", NAME)
        since = f"--since=@{time.time():.6f}"
        try:
            self._systemctl("restart", NAME)
        except StartFailed as error:
            reasons = [error.detail]
            with contextlib.suppress(StartFailed):  # Not every user may read the journal.
                log = system_programs.run("journalctl", self.scope, f"--unit={NAME}", since, "--output=cat")
                reasons += re.findall("^error: (.*)", log, re.MULTILINE)
            raise start_failure(reasons[-1]) from None

    def remove(self) -> None:
        if not self.unit.exists():
            advice = NO_SERVICE_ADVICE
            if self.is_system:
                advice = f"To remove a user's service, run this without sudo. {advice}"
            elif SystemService.unit.exists():
                advice = "To remove the system service, use sudo."
            raise StartFailed(f"No service is installed at {self.unit}. {advice}")
        self._systemctl("disable", "--now", NAME)
        self.unit.unlink()
        self._systemctl("daemon-reload")

    def _systemctl(self, *words: str) -> None:
        system_programs.run("systemctl", self.scope, *words)


class UserService(_Unit):
    """The service of one user."""

    template = "user.service"
    scope = "--user"

    def __init__(self, settings_file: Path) -> None:
        self.settings_file = settings_file
        self.unit = settings_file.parents[1] / "systemd" / "user" / NAME

    def notes(self) -> list[str]:
        if Path("/var/lib/systemd/linger", psutil.Process().username()).exists():
            return []
        return ["It stops when you log out. To keep it running: sudo loginctl enable-linger $USER"]


class SystemService(_Unit):
    """The service of the whole machine, which runs as `USER` in a sandbox."""

    unit = Path("/etc/systemd/system", NAME)
    template = NAME
    scope = "--system"
    settings_file = Path("/etc/ariacluster/node.toml")
    is_system = True
    default_folders = SYSTEM_FOLDERS

    def check_paths(self, program: Path, paths: Iterable[Path]) -> None:
        if str(program).startswith(("/home/", "/root/", "/run/user/")):
            raise StartFailed(
                f"The system service can't run {program}, because it is in a home folder. Install Aria Cluster elsewhere, for "
                "example with: python3 -m venv /opt/ariacluster && /opt/ariacluster/bin/pip install ."
            )
        for path in map(Path.resolve, paths):
            if any(map(path.is_relative_to, HIDDEN_FOLDERS)):
                raise ConfigError(
                    f"The system service can't use {path}, because it is in a home folder or a temporary one. Choose another "
                    "place, or run this without sudo to install your own service."
                )

    def install(self, program: Path, folders: Folders) -> None:
        """Also create the user and the folders, and let the user read the settings. An existing folder keeps its owner."""
        try:
            group = int(system_programs.run("id", "-g", USER))
        except StartFailed:
            system_programs.run(
                "useradd", "--system", "--home-dir", SYSTEM_FOLDERS["data"], "--shell", "/usr/sbin/nologin", USER
            )
            group = int(system_programs.run("id", "-g", USER))
        shutil.chown(self.settings_file, 0, group)
        self.settings_file.chmod(0o640)
        for folder, mode in (folders.data, 0o700), (folders.downloads, 0o755), (folders.hf_cache, 0o755):
            if folder and not folder.exists():
                folder.mkdir(mode, parents=True)
                with contextlib.suppress(PermissionError):  # Some file systems, such as FAT, have no owners.
                    shutil.chown(folder, USER, group)
        super().install(program, folders)
