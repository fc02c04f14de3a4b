"""Run and control this node's aria2c.

Entry point: `downloader.py`, which implements `interface.py`.

Invariants:
- aria2c keeps no session file, and runs only while there are downloads. After a restart, the worker adds the tasks again, and
  they continue from their control files.
- aria2c reaches servers only through the gateway, and gets the gateway's addresses in place of HTTP links (`gateway_jobs.py`).
  No value that leaves this package contains such an address.
- After repeated crashes, the downloads run one at a time until the download that causes them is found (`crash_isolation.py`).
- A checksum covers the bytes on the disk. The node hashes what aria2 has written without a gap, from the first byte whenever a
  job starts, and reports the download as complete only once the hash agrees (`running_checksum.py`).
"""
