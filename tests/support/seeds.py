"""Choose the seeds of a simulation, and tell how to repeat one."""

import argparse
import itertools
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager

FIXED_SEEDS = (1, 2)
"""These show in CI that a simulation works. `scripts/sim search` looks for faults with new ones."""


def add_seed_arguments(parser: argparse.ArgumentParser, rounds: int = 1) -> None:
    parser.add_argument("rounds", type=int, nargs="?", default=rounds, help=f"number of rounds (default {rounds})")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round (default 1)")
    parser.add_argument("--seconds", type=float, help="begin new rounds for this long, however many they are")


def chosen_seeds(args: argparse.Namespace) -> Iterator[int]:
    if args.seconds is None:
        return iter(range(args.seed, args.seed + args.rounds))
    deadline = time.monotonic() + args.seconds
    return itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.count(args.seed))


@contextmanager
def repeated_by(*arguments: object) -> Iterator[None]:
    """Add the command that repeats a round to any error in it, also to a timeout or to Ctrl-C."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"  replay: scripts/sim {shlex.join(map(str, arguments))} -v")
        raise
