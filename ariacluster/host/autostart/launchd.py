"""A node as a daemon of macOS that runs as its user, from the machine's start on.

An agent would need no sudo, but macOS 15 often denies agents the local network. Daemons are exempt (Apple's TN3179).
"""

import contextlib
import os
import plistlib
import shlex
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from types import MappingProxyType

from ariacluster.domain.errors import StartFailed
from ariacluster.host import system_programs
from ariacluster.host.autostart.node_service import NO_SERVICE_ADVICE, Folders, Service, start_failure
from ariacluster.host.autostart.supervisor import POLL_S, STOP_TIMEOUT_S, Supervisor

DAEMONS = Path("/Library/LaunchDaemons")
LAUNCHCTL = "/bin/launchctl"

PROTECTED_FOLDERS = (
    "~/Desktop",
    "~/Documents",
    "~/Downloads",
    "~/Library/CloudStorage",
    "~/Library/Mobile Documents",
    "/Volumes",
)
"""The folders for which macOS asks the user's consent. It can't ask on behalf of a daemon, so it refuses."""


class LaunchDaemon(Service):
    """The daemon of one user. Only `install`, `rm` and `launchctl` run as root, so that all other files belong to the user."""

    default_folders = MappingProxyType({"dir": "~/aria-cluster"})

    def __init__(self, settings_file: Path, log_folder: Path, user: str) -> None:
        self.settings_file = settings_file
        self._supervisor = Supervisor(log_folder)
        self._user = user
        self._label = f"ariacluster.{user}"
        self._file = DAEMONS / f"{self._label}.plist"
        self._protected: list[Path] = []
        """The folders that the node needs, but can only use with Full Disk Access."""

    def check(self, arguments: list[str]) -> None:
        self._refuse_root("install", *arguments)

    def install(self, program: Path, folders: Folders) -> None:
        protected = [Path(folder).expanduser() for folder in PROTECTED_FOLDERS]
        needed = (
            path.resolve() for path in (Path(sys.prefix), folders.data, folders.downloads, folders.hf_cache) if path
        )
        self._protected = [path for path in needed if any(map(path.is_relative_to, protected))]
        with tempfile.NamedTemporaryFile() as file:
            plistlib.dump(self._definition(), file)
            file.flush()
            # launchd refuses a file that anybody but root may change.
            _sudo("/usr/bin/install", "-o", "root", "-g", "wheel", "-m", "644", file.name, str(self._file))

    def start(self, is_ready: Callable[[], bool]) -> None:
        self._unload()
        _sudo(LAUNCHCTL, "enable", f"system/{self._label}")
        if reason := self._supervisor.start(lambda: _sudo(LAUNCHCTL, "bootstrap", "system", str(self._file)), is_ready):
            raise start_failure(" ".join([reason, *self._privacy_notes()]))

    def remove(self) -> None:
        self._refuse_root("remove")
        if not self._file.exists():
            raise StartFailed(f"No service is installed at {self._file}. {NO_SERVICE_ADVICE}")
        _sudo("/bin/rm", str(self._file))
        self._unload()

    def notes(self) -> list[str]:
        return [f"Log: {self._supervisor.log}", *self._privacy_notes()]

    def _privacy_notes(self) -> list[str]:
        return [
            f"macOS lets a service use {path} only if you add {Path(sys.executable).resolve()} in System Settings > "
            "Privacy & Security > Full Disk Access."
            for path in self._protected[:1]
        ]

    def _refuse_root(self, *arguments: str) -> None:
        if self._user == "root":
            command = shlex.join(["ariacluster", "service", *arguments])
            raise StartFailed(
                f"On macOS, the node runs as you. Run `{command}` without sudo; it asks for your password."
            )

    def _definition(self) -> dict[str, object]:
        """Return the content of the daemon's file; see launchd.plist(5)."""
        environment = {
            "HOME": str(Path.home()),
            "PATH": "/opt/homebrew/bin:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin",
            "LANG": "en_US.UTF-8",
        }
        # This variable moves the default data folder, where commands look for the node.
        if data_home := os.environ.get("XDG_DATA_HOME"):
            environment["XDG_DATA_HOME"] = data_home
        return {
            "Label": self._label,
            "UserName": self._user,
            "ProgramArguments": [sys.executable, *self._supervisor.arguments(self.settings_file)],
            "EnvironmentVariables": environment,
            "WorkingDirectory": str(Path.home()),
            "StandardErrorPath": str(self._supervisor.log),
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ExitTimeOut": int(STOP_TIMEOUT_S) + 10,
            "ProcessType": "Interactive",  # Otherwise, macOS throttles the node's disk access.
        }

    def _unload(self) -> None:
        """Stop the node, and wait until launchd has forgotten the daemon. Before that, it would refuse to load it again."""
        self._supervisor.stop()
        if self._is_loaded():
            _sudo(LAUNCHCTL, "bootout", f"system/{self._label}")
        deadline = time.monotonic() + STOP_TIMEOUT_S
        while self._is_loaded():
            if time.monotonic() > deadline:
                raise StartFailed(f"launchd doesn't stop {self._label}.")
            time.sleep(POLL_S)

    def _is_loaded(self) -> bool:
        with contextlib.suppress(StartFailed):
            system_programs.run(LAUNCHCTL, "print", f"system/{self._label}")
            return True
        return False


def _sudo(*words: str) -> None:
    """Run a program as root. sudo asks for the password on the terminal."""
    system_programs.run("/usr/bin/sudo", *words)
