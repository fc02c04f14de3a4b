"""Put models and data sets where programs look for them.

Entry point: `hf_cache_reconciler.py` for the cache of Hugging Face, and `mirror.py` for the mirror.

Invariants:
- A program runs what it finds under a name, so only the groups that `provenance.py` accepts stand for a repository.
- A link leads to a pin (`storage/pins.py`), never to a path that a download can write. A pin goes when its file does.
- In the cache, a node removes only links to its files and its own links, and replaces only refs.
"""
