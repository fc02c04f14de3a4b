"""Files with which a running program tells other programs of itself. They outlive it if it is killed.

Linux has folders for them that are emptied at boot, and a system service that all users look for. Elsewhere, they are in a
private folder of the user.
"""

import contextlib
import os
import sys
from pathlib import Path

import platformdirs
import psutil

from ariacluster.host.files import private_folder
from ariacluster.host.processes import exists

SERVICE_FOLDER = Path("/run/ariacluster")
"""Runtime folder of the systemd service; only root can create it."""

_CLOCK_TOLERANCE_S = 2.0
"""How much earlier than the true time a file's time may be. FAT counts in steps of two seconds."""


def runtime_folder() -> Path:
    """Return the folder into which this process writes its files."""
    environ = os.environ
    if folder := environ.get("RUNTIME_DIRECTORY"):  # systemd sets this variable for a service.
        return Path(folder.partition(os.pathsep)[0])
    if folder := environ.get("XDG_RUNTIME_DIR"):
        return Path(folder, "ariacluster")
    if sys.platform == "linux":
        # Anybody could create this folder in /tmp, so `trusted_folders` checks who owns it.
        return Path(environ.get("TMPDIR", "/tmp"), f"ariacluster-{os.getuid()}")
    # The temporary folder won't do: the system deletes old files in it, and a daemon on macOS gets another one.
    return platformdirs.user_state_path("ariacluster-running", appauthor=False)


def create_runtime_folder() -> Path:
    """Create the `runtime_folder`, and return it. A file in it that has the mode 600 is private. Raises `OSError`."""
    folder = runtime_folder()
    folder.mkdir(mode=0o755, parents=True, exist_ok=True)
    if sys.platform == "win32":
        private_folder(folder)
    return folder


def trusted_folders() -> set[Path]:
    """Return the folders in which to look for the files of other processes. No other ordinary user can write to them."""
    if sys.platform == "win32":
        return {runtime_folder()}
    # A cron job lacks XDG_RUNTIME_DIR, but needs the files of a process that was started in a login session.
    session_folder = Path(os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{os.getuid()}", "ariacluster")
    folders = {SERVICE_FOLDER}
    for folder in {runtime_folder(), session_folder}:
        with contextlib.suppress(OSError):
            if folder.stat().st_uid == os.getuid():
                folders.add(folder)
    return folders


def writer_runs(file: Path, pid: int) -> bool:
    """Return whether the process that has written the file, and had the id `pid`, still runs. Raises `OSError`.

    On Linux, this can't tell it from a later process with the same id.
    """
    if sys.platform == "linux":
        return exists(pid)
    try:
        process = psutil.Process(pid)
        # A process that has got the same id since, for example after a reboot, is younger than the file.
        is_older = process.create_time() <= file.stat().st_mtime + _CLOCK_TOLERANCE_S
        return is_older and exists(pid) and process.username() == psutil.Process().username()
    except psutil.Error, OverflowError:
        return False
