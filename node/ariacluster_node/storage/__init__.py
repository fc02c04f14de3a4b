"""The files on this node's disk: staging folders, finished files with their manifests, and uploaded documents.

Entry point: `staging.py`, which implements `interface.py` for downloads; `stored_files.py` for finished files, and
`group_parts.py` for those of groups.

Invariants:
- A finished file is renamed into place. Its manifest is written first, so that a crash in between doesn't cause a second
  download. It replaces a file only on request, and only an intact one that a manifest lists.
- A path belongs to the file that was published there last. A group inherits the unchanged files of a gone one with the
  same source, and a file whose deletion is due gives way to any other.
- One check decides whether a finished file is intact. Any other is the user's: it is not sent, overwritten or deleted.
- A missing marker means that a disk is away, never that its files were deleted.
- No path leads out of the download folder (`safe_paths.py`).
- Several nodes can share a download folder, because each writes only its own staging folder and journal.
"""
