"""The node: one process per machine, with one package per feature.

Entry point: `main.py` reads the flags, `node.py` starts and stops the node, and `wiring/core.py` connects its parts.

Invariants: see `ARCHITECTURE.md`.
"""

import importlib
import sys

if sys.version_info >= (3, 15):
    # These modules of structlog import rich for tracebacks that the node never prints. Lazily, they load little of it.
    sys.set_lazy_imports("all")
    importlib.import_module("structlog.dev")
    importlib.import_module("structlog.tracebacks")
    # Other imports are eager, even on Windows, where the node runs in the process of `ariacluster up`. Later, they would block
    # the event loop, or load files that an upgrade has replaced.
    sys.set_lazy_imports("normal")
