"""The Typer classes and decorators that all commands share: global options, the layout of the help, and lazy loading."""

# The node's program uses this module, too, but runs no command of the client.
__lazy_modules__ = ["ariacluster.cli.command_runner", "ariacluster.client.client"]

import importlib
import inspect
import io
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from typing import Annotated, Any

import typer
import typer.main
from typer.core import TyperCommand, TyperGroup

from ariacluster.cli.command_runner import connect, run_command
from ariacluster.cli.output import Output, OutputFormat
from ariacluster.cli.plain_values import WithPlainValues
from ariacluster.cli.safe_text import hide_secrets
from ariacluster.cli.suggestions import suggest
from ariacluster.client.client import NodeClient
from ariacluster.line_breaks import wrapped_for

OutputOption = Annotated[
    OutputFormat | None,
    typer.Option(
        "-o", "--output", metavar="FORMAT", help="Output format: table (default), json or ndjson.", show_default=False
    ),
]
UrlOption = Annotated[
    str | None,
    typer.Option(
        "--url",
        metavar="URL",
        help="URL of any node. Default: $ARIACLUSTER_URL, this machine, or a node found on the LAN.",
    ),
]
DebugOption = Annotated[bool, typer.Option("--debug", help="Show tracebacks.")]


PROGRAM_NAME_VARIABLE = "ARIACLUSTER_PROG"
"""The environment variable that tells a started program which name to show in its help: `ariacluster up`."""

COMPLETION_VARIABLE = "_ARIACLUSTER_COMPLETE"
"""A shell sets this environment variable to ask Typer for completions instead of running the command."""

GLOBAL_OPTIONS = frozenset({"output", "url", "debug", "help"})

FILTER_SECTION = "Filter"
"""The title of the help section that lists the options for selecting downloads."""


class Invocation:
    """One run of the program: its global options, its output and its connection to a node."""

    def __init__(self) -> None:
        self.format: OutputFormat | None = None
        self.url_option: str | None = None
        self.debug = False
        self.has_read_stdin = False
        """Whether stdin was the list of links, and so holds no answer to a question."""
        self.afterwards: Callable[[], None] | None = None
        """Runs when the command has succeeded, and its event loop has closed."""

    def update(self, output: OutputFormat | None, url: str | None, debug: bool) -> None:
        """Add the options of a group or command. Later ones on the command line override earlier ones."""
        self.format = output or self.format
        self.url_option = url if url is not None else self.url_option
        self.debug = self.debug or debug

    @cached_property
    def output(self) -> Output:
        """The printer for this run's results, in the format that `--output` has chosen."""
        return Output(self.format or "table")

    def client(self, *, sends_password: bool = False) -> AbstractAsyncContextManager[NodeClient]:
        """Connect to the node given by `--url`, the environment or discovery; see `command_runner.connect`."""
        return connect(self.url_option, self.output, sends_password=sends_password, asks=not self.has_read_stdin)


class CommandWithSections(WithPlainValues, TyperCommand):
    """A command whose help groups the options by their `rich_help_panel`, with the global options last.

    The help shows no Python types.
    """

    def format_options(self, ctx: Any, formatter: Any) -> None:
        sections: dict[str, list[tuple[str, str]]] = {"Arguments": [], "Options": []}
        for parameter in self.get_params(ctx):
            if record := parameter.get_help_record(ctx):
                is_option = parameter.param_type_name == "option"
                own_title = getattr(parameter, "rich_help_panel", None) or ("Options" if is_option else "Arguments")
                title = "Global options" if parameter.name in GLOBAL_OPTIONS else own_title
                usage, text = record
                name = usage if is_option else usage.partition(" <")[0]
                sections.setdefault(title, []).append((name, text.replace("x>=", "at least ")))
        last = {FILTER_SECTION: 1, "Global options": 2}
        for title, rows in sorted(sections.items(), key=lambda section: last.get(section[0], 0)):
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        _write_examples(self.epilog, formatter)


class GroupWithSuggestions(WithPlainValues, TyperGroup):
    """A group that suggests commands in place of an unknown one, and keeps passwords out of usage errors."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] not in self.commands and not args[0].startswith("-") and not ctx.resilient_parsing:
            similar = " or ".join(f"`{path}`" for path in suggest(ctx, args[0]))
            ctx.fail(f"No such command {args[0]!r}." + (f" Did you mean {similar}?" if similar else ""))
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """List the commands before the options, which few people need."""
        self.format_commands(ctx, formatter)
        with formatter.section("Options"):
            formatter.write_dl([record for option in self.get_params(ctx) if (record := option.get_help_record(ctx))])

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """List the commands with their whole summaries. Typer would cut long ones."""
        rows = [(name, command.get_short_help_str(limit=200)) for name, command in self.commands.items()]
        with formatter.section("Commands"):
            formatter.write_dl(rows)

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        _write_examples(self.epilog, formatter)

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except Exception as error:
            # Typer doesn't export the class of its usage errors, so they are recognized by their attributes.
            if not (hasattr(error, "message") and hasattr(error, "show") and hasattr(error, "exit_code")):
                raise
            error.message = hide_secrets(error.message)
            text = io.StringIO()
            error.show(text)
            sys.stderr.write(wrapped_for(sys.stderr, text.getvalue()))
            raise typer.Exit(error.exit_code) from None


Work = Callable[..., Awaitable[int | None]]
"""The coroutine function of a command. It gets the `Invocation` and its options, and returns the exit code; None means 0."""


def command(app: typer.Typer, name: str, *, examples: list[str]) -> Callable[[Work], Work]:
    """Return a decorator that registers a coroutine function `work(invocation, …)` as a command with the global options."""

    def register(work: Work) -> Work:
        def run(ctx: typer.Context, **arguments: Any) -> None:
            invocation = invocation_of(ctx)
            invocation.update(arguments.pop("output"), arguments.pop("url"), arguments.pop("debug"))
            options = (name for parameter in ctx.command.params for name in parameter.opts if name.startswith("--"))
            invocation.output.arguments = {name[2:].replace("-", "_"): name for name in options if name != "--url"}
            code = run_command(lambda: work(invocation, **arguments), invocation.output, debug=invocation.debug)
            if invocation.afterwards and not code:
                invocation.afterwards()
            raise typer.Exit(code)

        own = list(inspect.signature(work, eval_str=True).parameters.values())[1:]
        parameters = [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in own]
        parameters.insert(0, _parameter("ctx", typer.Context, inspect.Parameter.empty))
        parameters.append(_parameter("output", OutputOption, None))
        parameters.append(_parameter("url", UrlOption, None))
        parameters.append(_parameter("debug", DebugOption, False))
        # typer reads the options from the signature.
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        run.__doc__ = work.__doc__
        app.command(name, cls=CommandWithSections, epilog=example_text(examples))(run)
        return work

    return register


def group_callback(
    ctx: typer.Context, output: OutputOption = None, url: UrlOption = None, debug: DebugOption = False
) -> None:
    """Store the global options of a command group; without a subcommand, print its help."""
    invocation_of(ctx).update(output, url, debug)
    if ctx.invoked_subcommand is None:
        typer.echo(ctx.get_help())


class LazyCommand(TyperCommand):
    """A command whose module in `cli/commands` is imported when it is called. Until then only its summary is known."""

    def __init__(self, name: str, *, module: str, help: str = "") -> None:
        super().__init__(name, help=help, rich_markup_mode=None)
        self._module = module

    @cached_property
    def command(self) -> Any:
        """The real command or command group."""
        app = typer.Typer(rich_markup_mode=None)
        importlib.import_module(f"ariacluster.cli.commands.{self._module}").add_to(app)
        # Typer needs milliseconds for each command, so those with another name are left out.
        app.registered_commands = [command for command in app.registered_commands if command.name in (self.name, None)]
        return typer.main.get_group(app).commands[self.name or ""]

    def make_context(self, info_name: str | None, args: list[str], parent: Any = None, **extra: Any) -> Any:
        """Parse the arguments with the real command, which the returned context then runs."""
        return self.command.make_context(info_name, args, parent, **extra)


def invocation_of(ctx: typer.Context) -> Invocation:
    """Return the `Invocation` of this run, which Typer's contexts share. The first call creates it."""
    if not isinstance(ctx.obj, Invocation):
        ctx.obj = Invocation()
    return ctx.obj


def program() -> typer.Typer:
    """Return an empty Typer app with plain help, `-h`, and without Typer's own formatting of errors."""
    return typer.Typer(
        cls=GroupWithSuggestions,
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings={"help_option_names": ["-h", "--help"]},
    )


def group(name: str, help: str, examples: list[str]) -> typer.Typer:
    """Return a command group, e.g. `node`."""
    app = typer.Typer(
        cls=GroupWithSuggestions, name=name, help=help, epilog=example_text(examples), rich_markup_mode=None
    )
    app.callback(invoke_without_command=True)(group_callback)
    return app


def example_text(examples: list[str]) -> str:
    """Return the `Examples:` section for the end of a help text, with one example per line."""
    return "\n".join(["\b", "Examples:" if len(examples) > 1 else "Example:", *(f"  {line}" for line in examples)])


def _write_examples(examples: str | None, formatter: Any) -> None:
    """Write the examples as a help section of their own. Typer would indent them like a part of the previous section."""
    if examples:
        formatter.write_paragraph()
        formatter.write_text(examples)


def _parameter(name: str, annotation: Any, default: Any) -> inspect.Parameter:
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)
