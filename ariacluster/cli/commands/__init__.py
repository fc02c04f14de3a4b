"""The commands of the command line. Most modules are named after the commands that they define.

Entry point: `cli/main.py` imports a module when its command runs, and calls its `add_to`. The `add_*.py` modules are parts of
`add`.

Invariants:
- Running a command doesn't import the modules of unrelated commands, because shells start the program for each completion.
- The docstring of a command's function is its `--help`.
"""
