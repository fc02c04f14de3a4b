"""Plays rounds of the simulations, for `scripts/sim` and for the tests. See README.md."""
