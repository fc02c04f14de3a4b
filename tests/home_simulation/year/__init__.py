"""Plays the year of `tests/year` on simulated machines."""
