"""The files on this node's disk: staging folders, finished files with their manifests, and uploaded documents.

Entry point: `staging.py` implements `interface.py` for running downloads. `stored_files.py` handles finished files, and
`group_parts.py` publishes those of groups. To publish a file means to move it from a hidden staging folder to its place in the
download folder. A manifest (`manifests.py`) records a task's published files.

Invariants:
- A finished file is renamed into place. Its manifest is written first, so that a crash in between doesn't cause a second
  download.
- Publishing replaces only an intact file that a manifest lists: on request, or because that file is about to be deleted anyway.
- A file has its digests or a checksum before it appears, and its fingerprint hides no edit (`safe_paths.WriteGuard`). Only
  files of version 0.1.0 may lack both.
- A path belongs to the file that was published there last. A group inherits the unchanged files of a removed group with the
  same source.
- One check decides whether a finished file is intact (`checked_files.py`). A file that fails it belongs to the user, and is not
  sent, overwritten or deleted. So does a file that no manifest lists; a group's file of that name is stored aside.
- Bytes that were copied from a running download are resumed only with their generation, and the last piece always comes from
  the server (`followed_files.py`).
- If a disk's marker file is missing, the disk counts as unmounted: the node doesn't write there, and its files never count as
  deleted (`download_folder.py`). A further disk gets a marker once it has one of the files.
- A file needs space only on the disk that gets it. Further disks are mounted below the download folder, and each has its own
  staging folders. A node reports the space of each, and the leader looks at that of the task's `dir` (`Candidate.free_for`).
- Disk space is reserved before it is written (`disk_account.py`), because the leader only has an estimate. If another program
  fills the disk, the node frees a reserve to go on writing its log (`system/disk_reserve.py`), and then waits for room.
- An idle node lets its disks spin down: routine checks ask `system/check_schedule.py`, which leaves one common round an hour.
  Only free space and mounts are always current, so whatever reads, writes or deletes a file checks the disk itself.
- No path leads out of the download folder (`safe_paths.py`).
- Several nodes can share a download folder, because each writes only its own staging folder and journal.
"""
