"""Print the state-by-fault table, run one round with its events, or run many rounds. See README.md."""

import argparse
import sys
import time
import traceback
from collections import Counter

from tests.support.seeds import add_seed_arguments, chosen_seeds

from .cells import markdown, play, table
from .faults import FAULTS
from .rounds import DOWNLOADS, FAULTS_EVERY_S, Round
from .states import STATES
from .world import STORMY, Broken


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/sim cluster", description=__doc__)
    add_seed_arguments(parser)
    parser.add_argument("--downloads", type=int, default=DOWNLOADS, help="downloads per round")
    parser.add_argument("--faults-every", type=float, default=FAULTS_EVERY_S, help="average seconds between faults")
    parser.add_argument("--task", help="show only this task's events")
    parser.add_argument("--table", action="store_true", help="print the table for README.md")
    parser.add_argument("--cell", nargs=2, metavar=("STATE", "FAULT"), help="run one cell")
    parser.add_argument("--stormy", action="store_true", help="add random faults to the cell")
    parser.add_argument("-v", "--verbose", action="store_true", help="show all events of each round")
    args = parser.parse_args()
    if args.table:
        _show(markdown(table()))
        return 0
    if args.cell:
        return _cell(args)
    return _rounds(args)


def _cell(args: argparse.Namespace) -> int:
    state_name, fault_name = args.cell
    state = next(state for state in STATES if state.name == state_name)
    fault = next(fault for fault in FAULTS if fault.name == fault_name)
    known: list[str] = []
    try:
        ended = play(state, fault, args.seed, fault_rates=STORMY if args.stormy else None, known=known)
    except Broken as broken:
        _show(broken)
        return 1
    _show("\n".join([*known, ended]))
    return 0


def _rounds(args: argparse.Namespace) -> int:
    began, played, broken, ends = time.monotonic(), 0, 0, Counter[str]()
    for seed in chosen_seeds(args):
        played += 1
        round = Round(seed, args.downloads, faults_every=args.faults_every)
        try:
            round.play()
        except Exception:
            broken += 1
            _show(traceback.format_exc())
        if args.verbose:
            _show(round.fleet.event_log(args.task, last=sys.maxsize))
        ends.update(row.state.value for row in round.fleet.truth.tasks.values())
        ends.update(faults=round.struck)
    seconds = time.monotonic() - began
    _show(f"cluster: {played} rounds from seed {args.seed}, {broken} broken, {seconds:.0f} s: {dict(ends)}")
    return 1 if broken else 0


def _show(text: object) -> None:
    sys.stdout.write(f"{text}\n")


if __name__ == "__main__":
    sys.exit(main())
