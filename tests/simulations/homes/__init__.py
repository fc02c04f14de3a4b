"""A simulation of homes whose machines sleep, stop and crash. See README.md."""
