"""A node whose threads are counted. It fills its pool for fsyncs at the start, so that any later growth is a leak.

Otherwise, the pool would grow whenever more files than ever arrive at once, which may happen in any round.
"""

import threading

from ariacluster_node import main
from ariacluster_node.storage import finished_downloads
from ariacluster_node.system.lifecycle import share_one_heap


def run() -> None:
    share_one_heap()
    # Each job waits for all others, so that no thread can take two of them.
    size = finished_downloads._MAX_SYNCS
    all_started = threading.Barrier(size)
    list(finished_downloads.SYNC_POOL.map(lambda _: all_started.wait(), range(size)))
    main.main()


if __name__ == "__main__":
    run()
