"""Real nodes with real folders in one process, under random faults. See README.md."""
