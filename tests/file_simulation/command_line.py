"""The command line that the simulations of files and of homes share."""

import argparse
import gc
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from .mutations import Mutation
from .timeline import Broken


def run(
    name: str,
    new_round: Callable[[int, int, list[str]], Any],
    mutations: Mapping[str, Mutation],
    steps: int,
    script_help: str,
) -> int:
    """Play the rounds that the arguments ask for, and return the exit code. `new_round` takes seed, steps and script."""
    parser = argparse.ArgumentParser(prog=f"scripts/sim {name}", description="Run rounds. See README.md.")
    parser.add_argument("rounds", type=int, nargs="?", default=1)
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round")
    parser.add_argument("--steps", type=int, default=steps, help="steps per round")
    parser.add_argument("--script", default="", help=script_help)
    parser.add_argument("--without", choices=mutations, help="take out this safeguard")
    parser.add_argument("-v", "--verbose", action="store_true", help="show what happens in each round")
    args = parser.parse_args()
    began, broken, mutation = time.monotonic(), 0, mutations.get(args.without)
    gc.freeze()
    if mutation:
        mutation.apply(pytest.MonkeyPatch())
    for seed in range(args.seed, args.seed + args.rounds):
        round = new_round(seed, args.steps, (mutation.script if mutation else args.script).split())
        try:
            round.play()
        except Broken as error:
            broken += 1
            _show(error)
        finally:
            if args.verbose:
                _show("\n".join(round.timeline))
    _show(f"{args.rounds} rounds, {broken} broken, {time.monotonic() - began:.0f} s")
    return 1 if broken else 0


def _show(text: object) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
