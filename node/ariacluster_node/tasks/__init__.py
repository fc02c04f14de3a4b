"""Answer the users' requests about tasks: add, change, list and remove them.

Entry point: `submit.py` adds tasks, `actions.py` changes them, and `query.py` lists them.

Invariants:
- A change is committed when its method returns, and the response includes it.
- A change that would send a task's secrets to another server is refused.
- Uploaded torrents and Metalinks are not in the log. A task refers to such a document by its hash, and is added only when a
  majority of the voters has stored the document (`document_replication.py`).
- A torrent file behind a link is stored in the same way (`RecordDocument`) before its content is downloaded. So every node can
  list the torrent's files (`contained_files.py`).
"""
