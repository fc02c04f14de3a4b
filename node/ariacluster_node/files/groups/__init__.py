"""Bring the files of a group into this node's download folder.

Entry point: `group_copy.py` brings a copy up to date. It fetches files with `group_transfer.py`, as a download does.

Invariants:
- No file is fetched before `group_folder.py` has checked that the folder is the group's.
- The space for the files is reserved before they arrive (`group_space.py`).
"""
