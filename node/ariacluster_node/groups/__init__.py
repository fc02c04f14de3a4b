"""Add and synchronize groups: folders, models and named lists of links.

Entry point: `add_and_sync.py`. A group is one task with a listing (`domain/listing.py`), and with keepers (`state/keepers.py`).
`sync_timer.py` synchronizes groups at their intervals.

Invariants:
- Nothing is added until the whole listing is known and every file of it is valid. Then one command changes the group.
- Synchronizing deletes nothing, takes no keeper away, and replaces a downloaded file only on request.
- At most a page of a listing is in memory.
"""
