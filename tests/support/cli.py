"""Run the command line and capture its output."""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from tempfile import TemporaryFile
from typing import NamedTuple

from tests.support import fork_server, processes

_PROGRAM = str(Path(sys.executable).with_name("ariacluster"))

_FREQUENT_COMMANDS = [f"ariacluster.cli.commands.{name}" for name in ("add", "ls_show_watch", "change_tasks", "get")]
"""Tests also start these with `launch`, which shows that each can be imported first."""

_PRELOAD = processes.Preload(
    ("ariacluster.__main__", "ariacluster.cli.main", "ariacluster.cli.command_runner", *_FREQUENT_COMMANDS)
)

_READ_BY_PYTHON = ("PYTHON", "LANG", "LC_", "TZ")
"""Variables that begin like this have no effect on a forked program."""


class Ran(NamedTuple):
    """The result of a CLI run."""

    code: int
    out: str
    err: str


Run = Callable[..., Awaitable[Ran]]
"""Runs the CLI with these arguments in the test process."""


async def ariacluster(*arguments: str, url: str = "", stdin: str = "", environ: Mapping[str, str] | None = None) -> Ran:
    """Run the installed program in a process of its own, forked if possible, and capture its output."""
    if fork_server.is_enabled() and not any(name.startswith(_READ_BY_PYTHON) for name in environ or {}):
        request = fork_server.Request([_PROGRAM, *arguments], _variables(url, environ), os.getcwd())
        return await _run_forked(request, stdin)
    process = await launch(*arguments, url=url, environ=environ)
    out, err = await process.communicate(stdin.encode())
    return Ran(process.returncode or 0, out.decode(), err.decode())


async def _run_forked(request: fork_server.Request, stdin: str) -> Ran:
    server = await asyncio.to_thread(processes.fork_server_for, _PRELOAD)
    with TemporaryFile() as typed, TemporaryFile() as out, TemporaryFile() as err:
        os.pwrite(typed.fileno(), stdin.encode(), 0)
        process = await asyncio.to_thread(server.start, request, typed.fileno(), out.fileno(), err.fileno())
        code = await process.wait()
        out.seek(0)
        err.seek(0)
        return Ran(code, out.read().decode(), err.read().decode())


async def launch(
    *arguments: str,
    url: str = "",
    stdin: int = asyncio.subprocess.PIPE,
    stdout: int = asyncio.subprocess.PIPE,
    environ: Mapping[str, str] | None = None,
) -> asyncio.subprocess.Process:
    """Start the installed program; the caller waits for it."""
    return await asyncio.create_subprocess_exec(
        _PROGRAM, *arguments, stdin=stdin, stdout=stdout, stderr=asyncio.subprocess.PIPE, env=_variables(url, environ)
    )


def _variables(url: str, environ: Mapping[str, str] | None) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if name not in _TERMINAL}
    return {**kept, "ARIACLUSTER_URL": url, **(environ or {})}


_TERMINAL = ("COLUMNS", "LINES", "NO_COLOR", "FORCE_COLOR", "TTY_COMPATIBLE", "TTY_INTERACTIVE")
"""Variables that would make the output depend on the user's terminal."""
