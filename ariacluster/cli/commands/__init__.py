"""One module per command or command group.

Entry point: `cli/main.py` imports a module when its command runs.

Invariants:
- No command pays for the imports of another, because shells run the program for each completion.
"""
