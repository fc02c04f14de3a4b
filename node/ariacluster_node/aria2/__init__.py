"""Run this node's aria2c, and work around its faults.

Entry point: `downloader.py`, which implements `interface.py`.

Invariants:
- aria2c keeps no session, and runs only while there are downloads. After a restart, the worker adds the tasks again, and
  they continue from their control files.
- aria2c reaches servers through `egress_proxy.py`, which refuses the services of this machine; only BitTorrent's peers, DHT
  and UDP trackers bypass it. aria2 would send a task's password to the target of a redirect, so the proxy blocks that,
  and the download restarts there without it.
- After repeated crashes, the downloads run one at a time until the one that causes them is found (`crash_isolation.py`).
"""
