"""List the files behind the link of a folder or model.

Entry point: `lister.py`.

Invariants:
- Every connection takes the gateway's routes and passes its address check.
- A listing is whole or an error. Its entries, depth, bytes and time are limited, and its entries are not kept in memory.
- Every path stays in the folder, and no two are the same.
"""
