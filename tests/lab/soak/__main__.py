"""Run five locked nodes under random faults, or play a year of a NAS and two laptops. Exit with 1 if there is any problem."""

import argparse
import asyncio
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

from tests.lab.available import available
from tests.lab.machine import ROOT

from .rounds import soak
from .year import STEPS_PER_MINUTE, play_year


def report(line: str) -> None:
    sys.stdout.write(f"{time.strftime('%H:%M:%S')} {line}\n")
    sys.stdout.flush()


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/soak", description=__doc__)
    parser.add_argument("minutes", type=float)
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10_000), help="repeat the downloads and faults of a run"
    )
    parser.add_argument("--year", action="store_true", help="play a year; see tests/simulations/years/README.md")
    parser.add_argument("--script", default="", help='the steps of the year, such as "add:a leave:b add:b stay"')
    arguments = parser.parse_args()
    if not arguments.minutes > 0:
        parser.error("minutes must be above 0")
    if reason := available():
        parser.error(reason)
    if arguments.year and os.geteuid():
        parser.error("--year mounts small disks, so it needs root")

    (ROOT / "run").mkdir(exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="soak-", dir=ROOT / "run"))
    report(f"seed {arguments.seed}, logs and disks in {folder}")
    if arguments.year:
        steps = arguments.script.split() or round(arguments.minutes * STEPS_PER_MINUTE)
        problems = asyncio.run(play_year(folder, arguments.seed, steps))
    else:
        problems = asyncio.run(soak(folder, arguments.minutes * 60, arguments.seed, report))
    if problems:
        report("\n  ".join([f"FAILED with seed {arguments.seed}; see {folder}", *problems]))
        return 1
    shutil.rmtree(folder)
    report("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
