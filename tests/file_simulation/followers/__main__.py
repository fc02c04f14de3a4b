"""Run rounds with running downloads: `scripts/sim followers --help`."""

import sys

from tests.file_simulation.command_line import run

from .mutations import MUTATIONS
from .rounds import STEPS, FollowerRound

if __name__ == "__main__":
    sys.exit(run("followers", FollowerRound, MUTATIONS, STEPS, "names of steps to repeat, instead of random ones"))
