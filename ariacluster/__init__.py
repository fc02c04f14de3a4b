"""The command line, and the code that it shares with the web app and the node.

Entry point: `__main__.py`. The packages are layers: `cli` uses `client`, which uses `protocol`, which uses `domain`.

Invariants:
- Nothing here imports the node or the web app, and code that only the node needs is not here.
- `node_settings.py` defines the settings of a node once, for its file, its environment and all commands.
- Texts for users are codes with values (`messages.py`), so that each program shows them in its user's language.
"""

__version__ = "0.2.0"
"""The version of the command line, the node and the web app.

pyproject.toml reads the version from here, because looking it up in the installed package would take 10 ms at each start.
"""
