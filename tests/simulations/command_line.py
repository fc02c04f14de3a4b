"""The command line of the simulations that run on a virtual event loop. Their tests play rounds in the same way."""

import argparse
import gc
import re
import sys
import time
import traceback
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import pytest

from tests.simulations.files import mutations as files
from tests.simulations.files.checksums import mutations as checksums
from tests.simulations.files.checksums.rounds import ChecksumRound
from tests.simulations.files.followers import mutations as followers
from tests.simulations.files.followers.rounds import FollowerRound
from tests.simulations.files.groups import mutations as groups
from tests.simulations.files.groups.rounds import GroupRound
from tests.simulations.files.rounds import Round as FileRound
from tests.simulations.files.timeline import Broken
from tests.simulations.homes import mutations as homes
from tests.simulations.homes.rounds import Round as HomeRound
from tests.simulations.years import mutations as years
from tests.simulations.years.rounds import Year
from tests.support.seeds import add_seed_arguments, chosen_seeds, repeated_by


class Simulation(NamedTuple):
    new_round: Callable[..., Any]
    mutations: Mapping[str, files.Mutation]


SIMULATIONS = {
    "files": Simulation(FileRound, files.MUTATIONS),
    "groups": Simulation(GroupRound, groups.MUTATIONS),
    "followers": Simulation(FollowerRound, followers.MUTATIONS),
    "checksums": Simulation(ChecksumRound, checksums.MUTATIONS),
    "homes": Simulation(HomeRound, homes.MUTATIONS),
    "years": Simulation(Year, years.MUTATIONS),
}


def play(
    name: str, seed: int, *, steps: int = 0, script: str = "", without: str = "", show: Callable[[str], Any] = str
) -> None:
    """Play one round, and pass its timeline to `show`. Raises `Broken`. The options are those of the command line."""
    new_round, mutations = SIMULATIONS[name]
    options = {"--seed": seed, "--steps": steps, "--script": script, "--without": without}
    words = (word for option, value in options.items() if value or option == "--seed" for word in (option, value))
    with repeated_by(name, *words), pytest.MonkeyPatch.context() as patch:
        if without:
            mutations[without].apply(patch)
            script = script or mutations[without].script
        round = new_round(seed, script=script.split(), **({"steps": steps} if steps else {}))
        try:
            round.play()
        finally:
            show(re.sub(r"/tmp\w{8}/", "/tmp/", "\n".join(round.timeline)))  # Each round has a new temporary folder.


def expect_broken_promise(name: str, without: str, rounds: int) -> None:
    """Fail unless one of these rounds breaks the promise of the mutation. They begin with its recorded seed."""
    mutation = SIMULATIONS[name].mutations[without]
    with repeated_by(name, rounds, "--seed", mutation.seed, "--without", without):
        for seed in range(mutation.seed, mutation.seed + rounds):
            try:
                play(name, seed, without=without)
            except Broken as error:
                if re.search(mutation.promise, str(error)):
                    return
        pytest.fail(f"No round has broken the promise {mutation.promise!r}.")


def main() -> int:
    """Play the rounds that the arguments ask for, and return the exit code."""
    name = sys.argv[1]
    parser = argparse.ArgumentParser(prog=f"scripts/sim {name}", description="See tests/simulations/README.md.")
    add_seed_arguments(parser)
    parser.add_argument("--steps", type=int, default=0, help="steps per round")
    parser.add_argument("--script", default="", help="take these steps; the simulation's README has examples")
    parser.add_argument("--without", choices=SIMULATIONS[name].mutations, help="take out this safeguard")
    parser.add_argument("-v", "--verbose", action="store_true", help="show what happens in each round")
    args = parser.parse_args(sys.argv[2:])
    began, played, broken, show = time.monotonic(), 0, 0, _show if args.verbose else str
    gc.freeze()
    for seed in chosen_seeds(args):
        played += 1
        try:
            play(name, seed, steps=args.steps, script=args.script, without=args.without, show=show)
        except Exception as error:
            broken += 1
            _show("".join(traceback.format_exception(error, limit=0 if isinstance(error, Broken) else None)))
    _show(f"{name}: {played} rounds from seed {args.seed}, {broken} broken, {time.monotonic() - began:.0f} s")
    return 1 if broken else 0


def _show(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
