"""A node whose threads and memory are measured. It reaches two of its limits early, so that their growth can't hide a leak."""

import threading

from ariacluster.host.heap import share_one_heap
from ariacluster_node import main
from ariacluster_node.raft import compaction
from ariacluster_node.storage import finished_downloads

_LOG_BYTES = 500_000
"""The Raft log gets this much in about five rounds. With its usual limit, it would grow in memory for more than an hour."""


def run() -> None:
    compaction.KEEP_BYTES = _LOG_BYTES
    share_one_heap()
    _fill_sync_pool()
    main.main()


def _fill_sync_pool() -> None:
    """Start all threads for fsyncs. Otherwise, more would start whenever more files than ever arrive at once."""
    size = finished_downloads._MAX_SYNCS
    # Each job waits for all others, so that no thread can take two of them.
    all_started = threading.Barrier(size)
    list(finished_downloads.SYNC_POOL.map(lambda _: all_started.wait(), range(size)))


if __name__ == "__main__":
    run()
