"""Adapt Python to Wine, and make its imports cheaper. `scripts/wine` installs this file as `sitecustomize`.

Each `stat` makes a round trip to another process of Wine, and Python needs five of them for one module.
"""

import os
import sys

_known: dict[str, os.stat_result] = {}


def _stat_once(path: str) -> os.stat_result:
    if path not in _known:
        _known[path] = os.stat(path)
    return _known[path]


if sys.platform == "win32":
    import _winapi

    # Wine 8 aborts a program that calls this function. Without it, `shutil` copies files by itself.
    del _winapi.CopyFile2
    # Wine 8 also aborts on some queries of WMI. Without this module, `platform` asks in other ways.
    sys.modules["_wmi"] = None

    def _read_without_stat(_loader: object, path: str) -> bytes:
        file = os.open(path, os.O_RDONLY | os.O_BINARY)
        try:
            return b"".join(iter(lambda: os.read(file, 1 << 18), b""))
        finally:
            os.close(file)

    _importer = sys.modules["_frozen_importlib_external"]  # `scripts/wine` pins the version of Python.
    vars(_importer)["_path_stat"] = _stat_once
    _importer.FileLoader.get_data = _read_without_stat
