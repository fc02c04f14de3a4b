"""Download the files of a group: a folder, a model or a named list.

Entry point: `group_downloads.py` starts a `group_run.py` for each assigned group. That takes files from other nodes
(`group_peers.py`) or from their server (`group_origin.py`).

Invariants: see `groups/README.md`.
"""
