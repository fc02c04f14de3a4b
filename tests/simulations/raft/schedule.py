"""Runs one schedule, from a seed to a result."""

from collections.abc import Callable

import structlog

from ariacluster_node.raft import pysyncobj_patch

from .checks import Violation
from .profiles import PROFILES
from .world import Result, World


def be_quiet() -> None:
    """Disable logging in this process."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50), cache_logger_on_first_use=False)


def run(seed: int, profile: str, *, log_event: Callable[[str], None] | None = None, verbose: int = 0) -> Result:
    """Run one schedule. Failures of the system under test are returned in `violation`, not raised."""
    pysyncobj_patch.install()
    world = World(seed, PROFILES[profile], log_event=log_event, verbose=verbose)
    violation = None
    try:
        world.run()
    except Violation as error:
        violation = str(error)
    world.counts["snapshots written"] = world.snapshots_written
    return Result(
        seed=seed,
        profile=profile,
        trace=world.trace,
        events=world.timeline.events,
        world_s=world.timeline.now,
        counts=dict(world.counts),
        violation=violation,
    )
