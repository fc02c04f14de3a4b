"""The command line of a benchmark that consists of parts, and the run of these parts."""

import argparse
import os
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec
from rich.console import Console

from .lines import Line, Report, show

WIDTH = 150

Parts = Mapping[str, Callable[[], Awaitable[list[Line]]]]


def parser_of(name: str, description: str | None, parts: Sequence[str]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"scripts/bench {name}", description=description)
    parser.add_argument("--quick", action="store_true", help="finish in about a minute; results are approximate")
    parser.add_argument("--only", choices=parts, action="append", help="run only this part; repeatable")
    parser.add_argument("-o", dest="format", choices=("table", "json"), default="table", help="output format")
    return parser


def progress(what: str) -> None:
    Console(stderr=True).print(f"{what} …", style="dim", highlight=False)


async def run_parts(title: str, parts: Parts, wanted: argparse.Namespace) -> int:
    """Run the wanted parts, print the report, and return the exit code."""
    report = Report(size="quick" if wanted.quick else "full", cores=os.cpu_count() or 0, load=os.getloadavg()[0])
    begun = time.perf_counter()
    for name in wanted.only or parts:
        try:
            report.lines += await parts[name]()
        except Exception as error:  # continue with the other benchmarks
            report.problems.append(f"{name}: {type(error).__name__}: {error}")
    report.seconds = time.perf_counter() - begun
    if wanted.format == "json":
        sys.stdout.write(msgspec.json.encode(report).decode() + "\n")
    else:
        out = Console()
        show(report, out if out.is_terminal else Console(width=WIDTH), title=title)
    return 1 if report.problems else 0
