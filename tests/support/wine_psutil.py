"""Fill the gaps of Wine, so that the product needn't know of it. `scripts/wine` appends this file to psutil's `__init__.py`."""

import sys

if sys.platform == "win32":
    import psutil
    from psutil import _pswindows

    # Wine lacks the system call with which psutil finds the program of a process, and so its name.
    _pswindows.Process.exe = lambda process: process.cmdline()[0]

    def _list_tcp_sockets(_kind: str) -> list[object]:
        from tests.support import wine_sockets

        return list(wine_sockets.list_tcp_sockets())

    # Wine's table of sockets lacks their processes. To read it, Wine may also stop all its programs for many seconds.
    psutil.net_connections = _list_tcp_sockets
