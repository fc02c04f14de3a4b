"""The files on this node's disk: staging folders, published files and uploaded documents.

Entry point: `staging.py`, which implements `interface.py`.

Invariants:
- A finished file is renamed into place, never over an existing one. A receipt is written first, so that a crash in between
  doesn't cause a second download.
- Published files belong to the user, and are deleted only on request.
- No path leads out of the download folder (`safe_paths.py`).
- Several nodes can share a download folder, because each touches only its own staging folder.
"""
