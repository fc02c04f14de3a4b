"""List the files behind the link of a folder or model.

Entry point: `lister.py`.

Invariants:
- Every connection uses the gateway's proxies and passes its address check.
- A listing keeps what it can read, and reports every entry that it skips. Links are requested as the server has written them.
- A listing has limits for its entries, depth, bytes and time. Its entries are kept on the disk, and the pages of all listings
  share one budget of memory.
- Every listed path stays inside the folder, and no two paths are the same.
"""
