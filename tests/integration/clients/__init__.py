"""The flows of programs that use aria2, down to the bytes on disk.

Every test runs against a real aria2c and against three nodes, and can't tell which it has. It reads the files at the moment at
which the program would, so it never waits for a file.
"""
