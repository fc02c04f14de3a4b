"""The process and its machine: logs, clocks, sockets, signals and child processes.

Entry point: `lifecycle.py` runs the background services.

Invariants:
- Logs never contain secrets (`ariacluster.credential_detection` decides what they are).
- aria2c, the web app and the sender of notifications run without a home folder, so that they can't find the owner's logins
  (`child_environment.py`).
- If the event loop hangs for a minute, the node exits with a traceback, unless it only waits for somebody to read its output.
"""
