"""A measured node that keeps one aria2c for its whole life, like one that always has downloads."""

import math
from functools import partial
from unittest.mock import patch

from ariacluster_node.aria2.process import SupervisorTimings
from tests.lab.soak import measured_node

if __name__ == "__main__":
    # Unlike a real suspend, the lab's doesn't stop the clock, so a health check must outlast it.
    timings = partial(SupervisorTimings, idle_timeout=math.inf, hang_timeout=60)
    with patch("ariacluster_node.aria2.downloader.SupervisorTimings", timings):
        measured_node.run()
