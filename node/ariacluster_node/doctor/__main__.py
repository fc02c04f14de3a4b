"""The program behind `ariacluster doctor`: its options, and how it prints the findings."""

import asyncio
import contextlib
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Annotated, Any

import typer
from rich.text import Text

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.node_options import ConfigOption, given_settings, with_node_options
from ariacluster.cli.output import Output, OutputFormat
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import Icon, indent_wrapped
from ariacluster.cli.typer_setup import PROGRAM_NAME_VARIABLE, CommandWithSections, program
from ariacluster.domain.errors import ConfigError
from ariacluster.host import processes, terminal
from ariacluster_node.doctor.finding import Finding, State, has_problem
from ariacluster_node.doctor.runner import Doctor
from ariacluster_node.system import logs

ICONS = {
    "ok": Icon("✓", "green"),
    "warning": Icon("!", "yellow"),
    "problem": Icon("✗", "bold red"),
    "skipped": Icon("–", "bright_black"),
}

_FAULTS: tuple[State, ...] = ("problem", "warning")
"""The states of findings that the summary counts, the worst first."""

_CHECK_WIDTH = 12
"""Width of the first column; the longest name of a check has 11 characters."""


def format_finding(finding: Finding, width: int) -> list[Text]:
    """Return the lines that show a finding and its advice on a terminal of this width."""
    icon = ICONS[finding.state]
    head = Text.assemble((f"{icon.symbol} ", icon.style), (f"{finding.check:<{_CHECK_WIDTH}}", "dim"))
    message = Text(plain(finding.message), style="dim" if finding.state == "skipped" else "")
    lines = indent_wrapped(head, message, width)
    if finding.advice:
        arrow = Text(f"{'':<{_CHECK_WIDTH + 2}}→ ", style="cyan")
        lines += indent_wrapped(arrow, Text(plain(finding.advice), style="cyan"), width)
    return lines


def summarize(findings: Sequence[Finding]) -> Text:
    """Return the last line of the output, such as "1 problem and 2 warnings.", in the color of the worst finding."""
    counts = Counter(finding.state for finding in findings)
    states = [state for state in _FAULTS if counts[state]]
    if not states:
        return Text("No problems found.", style=ICONS["ok"].style)
    parts = [f"{counts[state]} {state}{'' if counts[state] == 1 else 's'}" for state in states]
    return Text(f"{' and '.join(parts)}.", style=ICONS[states[0]].style)


app = program()


@app.command("doctor", cls=CommandWithSections, epilog="Example: ariacluster doctor --dir /srv/downloads")
@with_node_options(shown=("dir", "data", "cluster", "join", "mdns", "aria2c", "bind", "port", "peer_port"))
def check(
    _context: typer.Context,
    config: ConfigOption = None,
    output: Annotated[
        OutputFormat, typer.Option("-o", "--output", help="Output format.", show_default="table")
    ] = "table",
    **options: Any,
) -> None:
    """Check this machine and its connections to other nodes, and suggest how to solve problems.

    If a node runs here, its settings are used; choose one of several with --port. Otherwise use the same options as for
    starting the node. This takes about five seconds and changes nothing. The exit code is 1 if
    there are problems, but 0 if there are only warnings.
    """
    logs.configure("error", "text")  # The node's warnings would only repeat the findings.
    try:
        code = asyncio.run(_run(Doctor(given_settings(options), config), Output(output)))
    except ConfigError as error:
        raise typer.BadParameter(error.detail) from None
    except KeyboardInterrupt:
        code = ExitCode.INTERRUPTED
    except BrokenPipeError:
        # The reader has closed the pipe (`| head`). Flushing the rest at exit must not fail again.
        processes.discard_output()
        code = ExitCode.DONE
    raise typer.Exit(code)


async def _run(doctor: Doctor, output: Output) -> int:
    findings: list[Finding] = []
    with _progress(output) as on_progress:
        async for finding in doctor.findings(on_progress):
            findings.append(finding)
            if output.for_people:
                output.lines(format_finding(finding, output.width))
            elif output.format == "ndjson":
                output.record(finding)
    if output.for_people:
        output.sentence(summarize(findings))
    elif output.format == "json":
        output.document(findings)
    code = ExitCode.FAILED if has_problem(findings) else ExitCode.DONE
    if doctor.timed_out:
        # Python would wait at exit for a thread that hangs in a system call.
        sys.stdout.flush()
        os._exit(code)
    return code


@contextlib.contextmanager
def _progress(output: Output) -> Iterator[Callable[[str], None]]:
    """Show the current step with a spinner on a terminal."""
    if not output.live:
        yield lambda step: None
        return
    with output.console.status("") as status:
        yield lambda step: status.update(f"{step} …")


def main() -> None:
    """Run the command. `ariacluster doctor` passes its name in the environment, for usage messages."""
    terminal.prepare_streams()
    app(args=sys.argv[1:], prog_name=os.environ.get(PROGRAM_NAME_VARIABLE, "python -m ariacluster_node.doctor"))


if __name__ == "__main__":
    main()
