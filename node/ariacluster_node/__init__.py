"""The node: one process per machine, with one package per feature.

Entry point: `main.py` reads the flags, `node.py` starts and stops the node, and `wiring/core.py` connects its parts.

Invariants: see `ARCHITECTURE.md`.
"""

import importlib
import sys


def _import_without(module: str, *extras: str) -> None:
    """Import a module as if its optional dependencies `extras` weren't installed. Other modules can still import them later."""
    hidden = [name for name in extras if name not in sys.modules]
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]  # This makes importing it fail.
    importlib.import_module(module)
    for name in hidden:
        del sys.modules[name]


# The node needs neither `rich` nor `greenlet`, which structlog would import. They would take 6 MB of memory.
_import_without("structlog", "rich", "greenlet")
