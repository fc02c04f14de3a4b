"""The files on this node's disk: staging folders, finished files with their manifests, and uploaded documents.

Entry point: `staging.py` implements `interface.py` for running downloads. `stored_files.py` handles finished files, and
`group_parts.py` publishes those of groups. To publish a file means to move it from a hidden staging folder to its place in the
download folder. A manifest (`manifests.py`) records a task's published files.

Invariants:
- A finished file is renamed into place. Its manifest is written first, so that a crash in between doesn't cause a second
  download.
- Publishing replaces only an intact file that a manifest lists: on request, or because that file is about to be deleted anyway.
- A path belongs to the file that was published there last. A group inherits the unchanged files of a removed group with the
  same source.
- One check decides whether a finished file is intact (`checked_files.py`). A file that fails it belongs to the user, and is not
  sent, overwritten or deleted.
- Bytes that were copied from a running download are resumed only with their generation (`followed_files.py`).
- If a disk's marker file is missing, the disk counts as unmounted, and its files never count as deleted.
- No path leads out of the download folder (`safe_paths.py`).
- Several nodes can share a download folder, because each writes only its own staging folder and journal.
"""
