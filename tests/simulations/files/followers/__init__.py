"""Rounds in which nodes follow running downloads, and continue them when their node is lost."""
