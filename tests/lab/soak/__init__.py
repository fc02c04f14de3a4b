"""The soak test: five locked nodes work under random faults, and are judged by their disks, logs and use of resources.

Start reading at `rounds.py`.
"""
