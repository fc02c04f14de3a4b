"""A Raft cluster in one process, on a virtual clock. See README.md."""
