"""Run rounds of the simulation of finished files. See README.md."""

import sys

from .command_line import run
from .mutations import MUTATIONS
from .rounds import Round

if __name__ == "__main__":
    sys.exit(run("files", Round, MUTATIONS, 60, 'repeat these steps, such as "add rest move arrival kill"'))
