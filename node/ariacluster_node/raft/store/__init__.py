"""Persistent storage: log segments and snapshots."""
