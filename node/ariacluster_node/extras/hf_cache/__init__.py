"""Link the models that this node keeps into the cache of Hugging Face, and offer that cache's files to other downloads.

Entry point: `reconciler.py` makes the links if the setting `hf_cache` is on. `blobs.py` finds the files of other programs.

Invariants:
- A program may run code that it finds under a repository's name. So a file is linked only if `groups/model_trust.py` trusts
  its group, and if it has the digest that the commit lists.
- A link in the cache leads to a pin (a hidden hard link, `storage/pins.py`), never to a path that a download can write.
  A pin is deleted when its file is.
- In the cache, a node removes only its own links and links to its own files. It replaces nothing of the user's but refs.
- A blob is offered only if its hub has called the repository public since the blob was written.
"""
