"""List the files behind the link of a folder or model.

Entry point: `lister.py`.

Invariants:
- Every connection takes the gateway's routes and passes its address check.
- A listing takes what it can read, and names every entry that it skips. Links are requested as they are written.
- Its entries, depth, bytes and time are limited. Its entries are on the disk, and the pages of all listings share one budget.
- Every path stays in the folder, and no two are the same.
"""
