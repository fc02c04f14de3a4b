"""Benchmarks. `scripts/bench` runs them, and `README.md` describes them."""
