"""`ariacluster doctor`: find problems with this machine and its cluster, even when no node runs.

Entry point: `runner.py` runs the checks in order, each with a time limit.

Invariants:
- An `inspect_…` function collects facts and changes nothing; a pure `evaluate_…` function turns them into findings.
- A check that fails becomes a finding, and the others go on.
"""
