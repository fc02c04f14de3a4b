"""Run rounds of the simulation of homes. See README.md."""

import sys

from tests.file_simulation.command_line import run

from .mutations import MUTATIONS
from .rounds import Round

if __name__ == "__main__":
    sys.exit(run("homes", Round, MUTATIONS, 40, 'machines and steps, such as "sl crash:a add:b wait"'))
