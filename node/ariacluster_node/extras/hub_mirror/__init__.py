"""Stand in for Hugging Face below `/hf`, and for its registry of Ollama models below `/v2`.

Entry point: `routes.py` and `ollama_routes.py` receive the requests, `file_reads.py` serves files, and `catalog.py` answers
the other questions. `README.md` follows one request.

Invariants:
- A program may run code that it finds under a repository's name. So only the groups that `groups/model_trust.py` trusts are
  offered, and a file is offered under a commit's name only if it has the digest that this commit lists.
- Only unchanged files that the hub mirror alone wants are evicted, and only after the log has agreed (`cache.py`).
"""
