"""`settings`: show and change the settings of the cluster."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Annotated, Any

import msgspec
import typer
from rich.text import Text

from ariacluster import node_settings
from ariacluster.cli.safe_text import plain
from ariacluster.cli.tables_and_bars import Cell, Column, table
from ariacluster.cli.task_options import node_on_this_machine, read_option
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.domain.settings import SETTINGS, ClusterSettings, Strategy, setting_text
from ariacluster.domain.task_spec import HERE
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.requests import SettingsPatch
from ariacluster.protocol.text_values import read_duration, read_size, read_speed

LIMITS = "origin_limits"
"""The one setting that has a value per server. Users write it as `origin_limits.HOST=N`."""
LOGINS = "logins"
"""The remembered logins. They are listed like a setting, but `login` changes them."""
DEFAULT = "default"
"""The value that resets a setting."""


def _parse_number(text: str, key: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise typer.BadParameter(f"{text!r} is not a whole number.", param_hint=key)
    return int(text)


def _parse_switch(text: str, key: str) -> bool:
    if text.lower() not in ("on", "true", "off", "false"):
        raise typer.BadParameter(f"Unknown value {text!r}. Valid values: on, off.", param_hint=key)
    return text.lower() in ("on", "true")


PARSERS: dict[str, Callable[[str, str], Any]] = {
    "text": lambda text, _key: text,
    "number": _parse_number,
    "limits": _parse_number,
    "size": partial(read_option, read_size),
    "speed": partial(read_option, read_speed),
    "duration": partial(read_option, read_duration),
    "switch": _parse_switch,
}
"""The function that parses a typed value, by the kind of setting. It gets the text, and the key for its error message."""


def _complete_pair(ctx: typer.Context, incomplete: str) -> list[str]:
    """Complete `KEY=VALUE` in a shell: offer the keys of the settings, or the values of `strategy`."""
    # Bash splits KEY=VALUE into three words, and replaces only the value.
    previous = [word for word in ctx.params["pairs"] or () if word != "="]
    if previous and previous[-1] in SETTINGS:
        return [strategy.value for strategy in Strategy if previous[-1] == "strategy"]
    if incomplete.startswith("strategy="):
        return [f"strategy={strategy.value}" for strategy in Strategy]
    keys = [f"{key}." if key == LIMITS else f"{key}=" for key in SETTINGS if key.startswith(incomplete)]
    if len(keys) == 1:  # A shell would add a space after a single match, so a second one is offered.
        keys.append(keys[0] + ("HOST=N" if keys[0] == f"{LIMITS}." else DEFAULT))
    return keys


def add_to(app: typer.Typer) -> None:
    """Register the command `settings`."""
    examples = [
        "ariacluster settings                 # all, with values and meaning",
        "ariacluster settings deliver_to=nas  # where finished files go",
        "ariacluster settings speed_limit=5M  # for all nodes together",
        "ariacluster settings speed_limit     # print one value",
        "ariacluster settings speed_limit= deliver_to=  # reset both",
        "ariacluster settings origin_limits.mirror.example.org=4",
    ]
    command(app, "settings", examples=examples)(show_or_change)


async def show_or_change(
    invocation: Invocation,
    pairs: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="KEY[=VALUE]",
            help="KEY prints a setting, KEY=VALUE changes it, and KEY= resets it. You can change several at once.",
            autocompletion=_complete_pair,
        ),
    ] = None,
) -> None:
    """Show or change settings, such as the speed limit.

    They apply to all nodes. Without arguments, it lists all settings and what they mean, and the remembered logins.
    """
    if not pairs:
        await _get(invocation, None)
    elif len(pairs) == 1 and "=" not in pairs[0]:
        await _get(invocation, pairs[0])
    else:
        await _change(invocation, pairs)


async def _get(invocation: Invocation, key: str | None) -> None:
    if key not in (None, LOGINS, *SETTINGS):
        raise _unknown_setting(str(key), "KEY")
    async with invocation.client() as client:
        settings, nodes = await client.settings(), await client.nodes()
    if key is None:
        _show(invocation, settings, nodes, SETTINGS)
        if invocation.output.for_people and settings.logins:
            invocation.output.lines([Text(), *_login_table(settings, invocation.output.width)])
        return
    if not invocation.output.for_people:
        invocation.output.document({key: getattr(settings, key)})
        return
    if key == LOGINS:
        invocation.output.lines(_login_table(settings, invocation.output.width) if settings.logins else [])
        return
    value = _in_effect(key, settings, nodes)
    if isinstance(value, bool):
        value = format_value(key, value)
    elif isinstance(value, float):
        value = f"{value:.15g}"
    text = "" if value is None else str(value)
    lines = [f"{name}={single}" for name, single in value.items()] if isinstance(value, dict) else [text]
    for line in lines:
        invocation.output.sentence(Text(plain(line)))


async def _change(invocation: Invocation, pairs: list[str]) -> None:
    patch = _parse_patch(pairs)
    async with invocation.client(sends_password=bool(patch.hf_token)) as client:
        invocation.output.arguments |= {key: key for key in SETTINGS}
        if patch.deliver_to == HERE:
            patch = msgspec.structs.replace(patch, deliver_to=await node_on_this_machine(client, "deliver_to"))
        changed = [key for key in SETTINGS if getattr(patch, key) is not msgspec.UNSET]
        _show(invocation, await client.update_settings(patch), await client.nodes(), changed)


def _parse_patch(pairs: list[str]) -> SettingsPatch:
    patch: dict[str, Any] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals:
            raise typer.BadParameter(f"{pair!r} is not KEY=VALUE.", param_hint="KEY=VALUE")
        name, dot, origin = key.partition(".")
        if key == LIMITS or (name == LIMITS and not origin):
            raise typer.BadParameter(f"Name the server: {LIMITS}.HOST=N.", param_hint=LIMITS)
        if name not in SETTINGS or (dot and name != LIMITS):
            raise _unknown_setting(key, "KEY=VALUE")
        parsed = None if value in ("", DEFAULT) else PARSERS[SETTINGS[name].kind](value, key)
        if name == LIMITS:
            patch.setdefault(LIMITS, {})[origin] = parsed
        else:
            patch[key] = parsed
    return SettingsPatch(**patch)


def _unknown_setting(key: str, hint: str) -> typer.BadParameter:
    if key.partition(".")[0] == LOGINS:
        return typer.BadParameter("Use `ariacluster login` with `--remember` or `--forget`.", param_hint=LOGINS)
    if (name := key.replace("-", "_")) in node_settings.FIELDS.keys() - SETTINGS.keys():
        return typer.BadParameter(
            f"{name} is a setting of each node, not of the cluster. Set it on the node's machine: with an option of "
            "`ariacluster up` or `ariacluster service install`, or in ~/.config/ariacluster/node.toml before a restart.",
            param_hint=hint,
        )
    return typer.BadParameter(f"Unknown setting {key!r}. Valid settings: {', '.join(SETTINGS)}.", param_hint=hint)


def _of_nodes(key: str, nodes: list[NodeResource]) -> dict[str, Any]:
    """Return each node's own value, by node name, for a setting that the nodes decide unless the cluster sets it."""
    if key == "slots":
        return {node.name: node.total_slots for node in nodes}
    if key in ("node_timeout", "forget_after"):
        leaders = [node for node in nodes if node.role == "leader"]
        return {node.name: getattr(node, key) for node in leaders or nodes}
    return {}


def _in_effect(key: str, settings: ClusterSettings, nodes: list[NodeResource]) -> Any:
    """Return the value of a setting that applies now: the cluster's, or else that of the nodes.

    If the nodes have different values, return a dict of them by node name.
    """
    if key == "deliver_to":  # `here` is stored as the id of a node.
        return next((node.name for node in nodes if node.id == settings.deliver_to), settings.deliver_to)
    if (value := getattr(settings, key)) is not None:
        return value
    by_node = _of_nodes(key, nodes)
    return by_node if len(set(by_node.values())) > 1 else next(iter(by_node.values()), None)


def format_value(key: str, value: Any) -> str:
    """Return the value of a setting as `settings` accepts it, or the values of several nodes."""
    if isinstance(value, dict):
        return ", ".join(f"{format_value(key, single)} on {node}" for node, single in value.items())
    if key == "forget_after" and value == 0:
        return "never"
    return setting_text(key, value)


def _login_table(settings: ClusterSettings, width: int) -> list[Text]:
    """Return the lines that list the remembered logins."""
    rows: list[list[Cell]] = []
    for server, login in settings.logins.items():
        kind = f"header {login.header}" if login.header else "password"
        status = Cell("refused; see `ariacluster status`", "yellow") if login.refused_link else Cell("in use")
        rows.append([Cell(server, "bold"), Cell(kind), status])
    columns = [Column("REMEMBERED LOGIN", min_width=30), Column("KIND", priority=1), Column("STATUS", min_width=7)]
    return table(columns, rows, width)


def _show(invocation: Invocation, settings: ClusterSettings, nodes: list[NodeResource], keys: Iterable[str]) -> None:
    if not invocation.output.for_people:
        invocation.output.document(settings)
        return
    rows: list[list[Cell]] = []
    for key in keys:
        value, description = _in_effect(key, settings, nodes), SETTINGS[key].help
        if value is not None and getattr(settings, key) is None:
            description += " (not set for the cluster)"
        values = {f"{key}.{origin}": limit for origin, limit in value.items()} if key == LIMITS else {key: value}
        rows.extend(
            [Cell(name, "bold"), Cell(format_value(key, single)), Cell(description, "dim")]
            for name, single in (values or {key: None}).items()
        )
    columns = [
        Column("SETTING", min_width=30),
        Column("VALUE", min_width=20),
        Column("DESCRIPTION", min_width=20, priority=1),
    ]
    invocation.output.lines(table(columns, rows, invocation.output.width))
