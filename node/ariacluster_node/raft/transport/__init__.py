"""Encrypted connections between the members."""
