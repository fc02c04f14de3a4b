"""Measures the memory, descriptors and threads of processes, and tells whether they keep growing."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from statistics import median
from typing import NamedTuple

import psutil

from tests.lab.host import Host

ALLOWED_GROWTH = {"megabytes": 8, "descriptors": 16, "threads": 4}
"""From the second third of a run to the last. The history, caches and the default thread pool fill slowly up to their
limits, and the number of connections that are kept for reuse varies."""

ALLOWED_DESCRIPTORS = 4
"""From the start of a run until the nodes are idle again, and have closed those connections."""


class Sample(NamedTuple):
    pid: int
    megabytes: float
    descriptors: int
    threads: int

    def __str__(self) -> str:
        return f"{self.megabytes:.0f}/{self.descriptors}/{self.threads}"


def processes(host: Host) -> dict[str, psutil.Process]:
    """Return the host's `node`, and its `aria2c` if that is running."""
    found = {"node": psutil.Process(host.facts.pid)}
    for child in found["node"].children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if child.name() == "aria2c":
                found["aria2c"] = child
    return found


def measure(process: psutil.Process) -> Sample:
    return Sample(process.pid, process.memory_info().rss / 1e6, process.num_fds(), process.num_threads())


def trend(samples: Sequence[Sample], quantity: str) -> tuple[float, float]:
    """Return the medians of the second and the last third. The first third is the warm-up."""
    values, third = [getattr(sample, quantity) for sample in samples], len(samples) // 3
    return median(values[-2 * third : -third]), median(values[-third:])


def check_released(name: str, first: Sample, last: Sample) -> Iterator[str]:
    """Compare an idle process before and after the run. This finds leaks that are too rare for a trend."""
    if last.descriptors > first.descriptors + ALLOWED_DESCRIPTORS:
        yield f"{name} keeps {last.descriptors} descriptors when idle, but began with {first.descriptors}"


def check_flat(name: str, samples: Sequence[Sample]) -> Iterator[str]:
    """Yield a sentence for each problem of a process that should have lived through the whole run."""
    if len({sample.pid for sample in samples}) > 1:
        yield f"{name} was restarted, which would hide a leak"
    else:
        for quantity, allowed in ALLOWED_GROWTH.items():
            before, after = trend(samples, quantity)
            if after - before > allowed:
                yield f"{name} has grown from {before:.0f} to {after:.0f} {quantity}"
