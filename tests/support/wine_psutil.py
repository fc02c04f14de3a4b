"""Fill the gaps of Wine, so that the product needn't know of it. `scripts/wine` appends this file to psutil's `__init__.py`."""

import sys

if sys.platform == "win32":
    import psutil
    from psutil import _pswindows

    # Wine lacks the system call with which psutil finds the program of a process, and so its name.
    _pswindows.Process.exe = lambda process: process.cmdline()[0]

    def _refuse(*_: object) -> None:
        raise psutil.AccessDenied

    # To list the sockets of the whole machine, Wine stops all its programs for many seconds. macOS refuses that, too.
    psutil.net_connections = _refuse
