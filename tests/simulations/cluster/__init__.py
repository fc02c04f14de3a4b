"""The domain logic of a whole cluster under random faults, without Raft or I/O. See README.md."""
