"""Run rounds with groups: `scripts/sim groups --help`."""

import sys

from tests.file_simulation.command_line import run

from .mutations import MUTATIONS
from .rounds import STEPS, GroupRound

if __name__ == "__main__":
    sys.exit(run("groups", GroupRound, MUTATIONS, STEPS, "names of steps to repeat, instead of random ones"))
