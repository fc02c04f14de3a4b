"""Add and synchronize groups: folders, models and named lists of links.

Entry point: `service.py`. A group is a task whose state follows from the tasks of its files (`state/group_commands.py`).

Invariants:
- Nothing is added until the whole listing is known and every file of it is valid.
- A group is open while its files are added, and an open group never completes.
- Synchronizing deletes nothing, and replaces a downloaded file only on request.
"""
