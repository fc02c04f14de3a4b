"""Read the documents that describe a download: torrents and Metalinks.

Entry point: `torrent.py` and `metalink.py`. `file_selection.py` chooses among their files.

Invariants:
- A document comes from an untrusted source. So it is read within fixed limits, and nothing that it refers to is loaded.
"""
