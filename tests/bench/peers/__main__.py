"""Compare a cluster with aria2, rclone, Syncthing and rsync, measure its failover, and write the results into the docs."""

import argparse
import asyncio
import os
import platform
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest

from ariacluster import __version__
from ariacluster_node.aria2.binary import locate
from tests.bench.dispatch.parts import progress
from tests.bench.files.cpu import require_rivals
from tests.support.documentation.commands import ROOT
from tests.support.servers.folder_servers import find_program

from . import failover
from .cases import CASES, FULL, QUICK
from .chart import chart
from .results import Row, failover_table, replace_generated, table

TRIAL_FOLDER = ROOT / "build/peers"
"""A quick run writes here, so that its figures never get into the documentation."""

BUSY_CORES = 0.3
"""A full run doesn't start if other programs use more cores than this."""


def describe_machine() -> str:
    """Return the processor, memory and system of this machine."""
    cpuinfo = Path("/proc/cpuinfo").read_text("utf-8")
    facts = {name.strip(): value.strip() for name, _, value in (line.partition(":") for line in cpuinfo.splitlines())}
    kind = "a virtual machine" if "hypervisor" in facts.get("flags", "") else "a machine"
    processor = re.sub(r"\((R|TM)\)", "", facts.get("model name", platform.machine()))
    if "cpu MHz" in facts:
        processor += f", {float(facts['cpu MHz']) / 1000:.1f} GHz"
    memory_gib = psutil.virtual_memory().total / 2**30
    system = platform.freedesktop_os_release()["PRETTY_NAME"]
    return f"{kind} with {os.cpu_count()} cores ({processor}), {memory_gib:.0f} GiB of memory and {system}"


def describe_programs(aria2_version: object) -> str:
    """Return the versions of all programs in the comparison."""
    versions = [f"Aria Cluster {__version__} on Python {platform.python_version()}", f"aria2 {aria2_version}"]
    for name in ("rclone", "Syncthing", "rsync"):
        printed = subprocess.check_output([find_program(name.lower()), "--version"], text=True)
        versions.append(name + " " + re.findall(r"\d+\.\d+\.\d+", printed)[0])
    return ", ".join(versions)


def write_documents(rows: Sequence[Row], caption: str, failover_results: Mapping[str, str], folder: Path) -> None:
    """Write the README, the page and the chart with these results below `folder`."""
    heading = f"[Measured](docs/reference/benchmarks.md) on one machine with {os.cpu_count()} cores"
    generated = {
        "README.md": {"peers": table([row for row in rows if row.is_in_readme], heading)},
        "docs/reference/benchmarks.md": {
            "peers": f"{table(rows, 'Less is better')}\n\n{caption}",
            "failover": failover_table(failover_results),
        },
    }
    for subfolder in ("docs/assets", "docs/reference"):
        (folder / subfolder).mkdir(parents=True, exist_ok=True)
    (folder / "docs/assets/benchmarks.svg").write_text(chart(rows), "utf-8")
    for name, texts in generated.items():
        page = (ROOT / name).read_text("utf-8")
        for marker, text in texts.items():
            page = replace_generated(page, marker, text)
        (folder / name).write_text(page, "utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench peers", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="only check that it works, and write to build/peers")
    is_quick = parser.parse_args().quick
    try:
        require_rivals()
        programs = describe_programs(asyncio.run(locate()).version)
    except (FileNotFoundError, pytest.skip.Exception) as error:
        sys.exit(str(error))
    if not is_quick and sum(psutil.cpu_percent(interval=3, percpu=True)) / 100 > BUSY_CORES:
        sys.exit("Other programs are using this machine, which would distort the results. Stop them, or add --quick.")

    sizes = QUICK if is_quick else FULL
    rows: list[Row] = []
    began = time.monotonic()
    for case in CASES:
        progress(f"{case.__name__}, after {time.monotonic() - began:.0f} s")
        rows += asyncio.run(case(sizes))
    progress(f"failover, after {time.monotonic() - began:.0f} s")
    failover_results = asyncio.run(failover.measure(sizes))

    run = "a quick trial" if is_quick else "one run"
    caption = (
        f"All figures are from {run} on {datetime.now(UTC):%Y-%m-%d}, on {describe_machine()}.\nVersions: {programs}."
    )
    folder = TRIAL_FOLDER if is_quick else ROOT
    write_documents(rows, caption, failover_results, folder)
    sys.stdout.write(f"{table(rows, 'Less is better')}\n\n{failover_table(failover_results)}\n\n{caption}\n\n")
    sys.stdout.write(
        f"The run took {time.monotonic() - began:.0f} s. It has written the pages and the chart in {folder}.\n"
    )


if __name__ == "__main__":
    main()
