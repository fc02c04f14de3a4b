"""The web app: a separate process, written with NiceGUI and Vue. `ui/README.md` describes the design.

Entry point: `main.py` reads the flags, and `app.py` serves the pages.

Invariants:
- It talks to a node only through `ariacluster.client`, and keeps nothing that a restart would lose.
"""
