"""Run the command line and capture its output."""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import NamedTuple


class Ran(NamedTuple):
    """The result of a CLI run."""

    code: int
    out: str
    err: str


Run = Callable[..., Awaitable[Ran]]
"""Runs the CLI with these arguments in the test process."""


async def ariacluster(*arguments: str, url: str = "", stdin: str = "", environ: Mapping[str, str] | None = None) -> Ran:
    """Run the installed program as a subprocess and capture its output."""
    process = await launch(*arguments, url=url, environ=environ)
    out, err = await process.communicate(stdin.encode())
    return Ran(process.returncode or 0, out.decode(), err.decode())


async def launch(
    *arguments: str,
    url: str = "",
    stdin: int = asyncio.subprocess.PIPE,
    stdout: int = asyncio.subprocess.PIPE,
    environ: Mapping[str, str] | None = None,
) -> asyncio.subprocess.Process:
    """Start the installed program; the caller waits for it."""
    program = Path(sys.executable).parent / "ariacluster"
    kept = {name: value for name, value in os.environ.items() if name not in _TERMINAL}
    return await asyncio.create_subprocess_exec(
        program,
        *arguments,
        stdin=stdin,
        stdout=stdout,
        stderr=asyncio.subprocess.PIPE,
        env={**kept, "ARIACLUSTER_URL": url, **(environ or {})},
    )


_TERMINAL = ("COLUMNS", "LINES", "NO_COLOR", "FORCE_COLOR", "TTY_COMPATIBLE", "TTY_INTERACTIVE")
"""Variables that would make the output depend on the user's terminal."""
