"""The current code reads what each release has written, and serves the clients of that release.

`python -m tests.contract.formats.record` writes `tests/fixtures/VERSION` once, before a release. After that, users have
such files on their disks: if a test here fails, change the code, never the fixture. `frozen.py` enforces that.
"""
