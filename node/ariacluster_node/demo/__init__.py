"""Several nodes on one machine: the programs behind `scripts/demo` and `scripts/cluster`.

Entry point: `main.py` for `scripts/demo`, and `playground.py` for `scripts/cluster`. Both start their nodes with
`local_cluster.py`.

Invariants:
- The nodes are ordinary ones, and are only watched through their API. They listen on loopback, so no other machine meets them.
- No process outlives the program, however that ends.
"""
