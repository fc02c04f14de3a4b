"""The `ariacluster` command line.

Entry point: `main.py` lists the commands. `typer_setup.py` registers them, and `command_runner.py` connects to a node and turns
errors into messages and exit codes.

Invariants:
- Commands get resources from the client and pass them to a view, which turns them into lines. Only `fullscreen.py` and
  `progress_view.py` redraw the terminal.
- Text from servers and users goes through `safe_text.py`, so that it can't contain control characters.
- `up`, `join` and `doctor` start the node's programs as processes, because this package must not import them.
"""
