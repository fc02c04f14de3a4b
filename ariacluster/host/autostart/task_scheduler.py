"""A node as a task of Windows that starts when its user logs on. That needs no administrator."""

import subprocess
import sys
import tempfile
from collections.abc import Callable
from html import escape
from pathlib import Path

from ariacluster.domain.errors import StartFailed
from ariacluster.host import system_programs
from ariacluster.host.autostart.node_service import NO_SERVICE_ADVICE, Folders, Service, start_failure
from ariacluster.host.autostart.supervisor import Supervisor

TEMPLATE = """<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>Aria Cluster node. Remove it with: ariacluster service remove</Description></RegistrationInfo>
  <Triggers><LogonTrigger><UserId>{user}</UserId></LogonTrigger></Triggers>
  <Principals>
    <Principal id="User">
      <UserId>{user}</UserId><LogonType>InteractiveToken</LogonType><RunLevel>LeastPrivilege</RunLevel>
    </Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>Parallel</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
    <Priority>5</Priority>
  </Settings>
  <Actions Context="User">
    <Exec><Command>"{program}"</Command><Arguments>{arguments}</Arguments><WorkingDirectory>{home}</WorkingDirectory></Exec>
  </Actions>
</Task>
"""
"""The task in the Task Scheduler Schema.

Only an administrator may register a logon trigger without a user. By default, a task would end on battery and after three days,
and its disk access would have a low priority. `Parallel` lets it start while its last process is still exiting; the supervisor
makes sure that only one node runs.
"""


class LogonTask(Service):
    """The task of one user, who is given as `DOMAIN\\name`."""

    def __init__(self, settings_file: Path, log_folder: Path, user: str) -> None:
        self.settings_file = settings_file
        self._supervisor = Supervisor(log_folder)
        self._user = user
        # All users share one list of tasks, in which a backslash would separate folders.
        self._name = "Aria Cluster for " + user.rpartition("\\")[2]

    def install(self, program: Path, folders: Folders) -> None:
        values = {
            "user": self._user,
            "program": str(Path(sys.executable).with_name("pythonw.exe")),  # Unlike python.exe, it opens no window.
            "arguments": subprocess.list2cmdline(self._supervisor.arguments(self.settings_file)),
            "home": str(Path.home()),
        }
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "task.xml")
            file.write_text(TEMPLATE.format_map({key: escape(value) for key, value in values.items()}), "utf-16")
            self._schtasks("/Create", "/XML", str(file), "/F")

    def start(self, is_ready: Callable[[], bool]) -> None:
        self._supervisor.stop()
        if reason := self._supervisor.start(lambda: self._schtasks("/Run"), is_ready):
            raise start_failure(reason)

    def remove(self) -> None:
        self._supervisor.stop()  # The node also runs on if somebody has deleted its task by hand.
        try:
            self._schtasks("/Query")
        except StartFailed:
            raise StartFailed(
                f"No service is installed: Task Scheduler has no task {self._name!r}. {NO_SERVICE_ADVICE}"
            ) from None
        self._schtasks("/Delete", "/F")

    def notes(self) -> list[str]:
        return [
            f"Log: {self._supervisor.log}",
            "It runs while you are logged on. If Windows asks about Python, allow it on private networks.",
        ]

    def _schtasks(self, action: str, *options: str) -> None:
        system_programs.run(system_programs.in_system32("schtasks.exe"), action, "/TN", self._name, *options)
