"""Add and synchronize groups: folders, models and named lists of links.

A group is one task with many files. Its listing (`domain/listing.py`) names the files, and its keepers (`state/keepers.py`)
are the download folders that must have all of them. To synchronize a group is to list its source again and fetch what is new.

Entry point: `add_and_sync.py`. `sync_timer.py` synchronizes groups at their intervals. `README.md` follows one folder.

Invariants:
- Nothing is added until the whole listing is known and every file of it is valid. Then one command changes the group.
- Synchronizing deletes nothing, takes no keeper away, and replaces a downloaded file only on request.
- A model takes a commit as a whole, or not at all (`model_commits.py`).
- At most a page of a listing is in memory.
"""
