"""Run rounds of the simulation of finished files. See README.md."""

import argparse
import gc
import sys
import time

import pytest

from .mutations import MUTATIONS
from .rounds import Round
from .timeline import Broken


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/sim files", description=__doc__)
    parser.add_argument("rounds", type=int, nargs="?", default=1)
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round")
    parser.add_argument("--steps", type=int, default=60, help="steps per round")
    parser.add_argument("--script", default="", help='repeat these steps, such as "add rest move arrival kill"')
    parser.add_argument("--without", choices=MUTATIONS, help="take out this safeguard")
    parser.add_argument("-v", "--verbose", action="store_true", help="show what happens in each round")
    args = parser.parse_args()
    began, broken, mutation = time.monotonic(), 0, MUTATIONS.get(args.without)
    gc.freeze()
    if mutation:
        mutation.apply(pytest.MonkeyPatch())
    for seed in range(args.seed, args.seed + args.rounds):
        round = Round(seed, args.steps, (mutation.script if mutation else args.script).split())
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


if __name__ == "__main__":
    sys.exit(main())
