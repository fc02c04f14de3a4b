"""The command line.

Entry point: `main.py` lists the commands; `command_runner.py` connects to a node and turns errors into messages and exit codes.

Invariants:
- Commands get resources from the client and pass them to a view. Live views are pure functions from events to lines; only
  `fullscreen.py` controls the terminal.
- Text from servers and users goes through `safe_text.py`, so that it can't contain control characters.
- `up`, `ui` and `doctor` start other programs, because this package must not import them.
"""
