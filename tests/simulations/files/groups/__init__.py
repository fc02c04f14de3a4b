"""Rounds with groups. They have the nodes and the faults of the other rounds, but requests and promises of their own."""
