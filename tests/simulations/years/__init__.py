"""A year in a home with a NAS and two laptops, which the simulation of homes and the soak test both play.

Start reading at `life.py`. README.md has the steps and promises.
"""
