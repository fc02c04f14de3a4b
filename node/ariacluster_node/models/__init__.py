"""Put models and data sets where programs look for them.

Invariants:
- A program runs what it finds under a name, so only the groups that `provenance.py` accepts stand for a repository.
"""
