"""Simulate years of a NAS and two laptops. See tests/year/README.md."""

import sys

from tests.file_simulation.command_line import run

from .mutations import MUTATIONS
from .rounds import STEPS_PER_YEAR, Year

if __name__ == "__main__":
    sys.exit(run("years", Year, MUTATIONS, STEPS_PER_YEAR, 'steps, such as "add:a leave:b add:b stay"'))
