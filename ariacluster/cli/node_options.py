"""The settings of a node as options of `up`, `join`, `service install` and `doctor`."""

import inspect
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Annotated, Any

import typer

from ariacluster import node_settings

SECTIONS: dict[str, dict[str, str | None]] = {
    "Options": {"dir": "FOLDER", "name": "NAME", "slots": "N", "tags": "KEY=VALUE", "data": "FOLDER"},
    "Cluster": {
        "cluster": "NAME",
        "join": "HOST[:PORT]",
        "mdns": None,
        "machine": "KIND",
        "drained": None,
        "node_timeout": "SECONDS",
        "forget_after": "SECONDS",
    },
    "Downloads": {
        "on_arrival": "COMMAND",
        "on_arrival_timeout": "SECONDS",
        "hf_cache": "on|off|FOLDER",
        "proxy": "URL",
        "ca_certificate": "FILE",
        "check_certificate": None,
        "dht": None,
        "dht_entry": "HOST:PORT",
        "aria2c": "FILE",
    },
    "Ports": {
        "bind": "ADDRESS",
        "port": "PORT",
        "peer_port": "PORT",
        "ui": None,
        "ui_port": "PORT",
        "rpc_port": "PORT",
        "torrent_port": "PORT",
    },
    "Access": {
        "password_file": "FILE",
        "join_secret_file": "FILE",
        "pairing_time": "SECONDS",
        "owner": "USER",
        "published_on": "ADDRESS",
        "rpc_secret": "SECRET",
        "allow_host": "NAME",
        "allow_origin": "ORIGIN",
        "allow_network": "NETWORK",
        "allow_local": None,
    },
    "HTTPS": {"tls_cert": "FILE", "tls_key": "FILE", "tls_port": "PORT"},
    "Log": {"log_level": "LEVEL", "log_format": "FORMAT"},
}
"""The node's settings, grouped by the section of the help that lists them.

Each setting maps to the placeholder for its value, such as `PORT`, or to None if it is an on/off switch.
"""

ConfigOption = Annotated[
    Path | None,
    typer.Option("--config", metavar="FILE", help="File with settings. Default: ~/.config/ariacluster/node.toml."),
]


def with_node_options[F: Callable[..., Any]](*, shown: Collection[str] = node_settings.FIELDS) -> Callable[[F], F]:
    """Give a command one option per setting, which it receives as `**options`. The help lists only those `shown`."""

    def decorate(function: F) -> F:
        context, *own, _ = inspect.signature(function).parameters.values()
        parameters = [context, *_parameters(shown), *own]
        # typer reads the options from the signature.
        function.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        function.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        return function

    return decorate


def given_settings(options: dict[str, Any]) -> dict[str, Any]:
    """Return the settings that the command line has set."""
    return node_settings.normalize({name: value for name, value in options.items() if value is not None})


def as_arguments(options: dict[str, Any]) -> list[str]:
    """Return the options that the command line has set, as arguments for `ariacluster up`."""
    arguments = []
    for name, value in options.items():
        option = "tag" if name == "tags" else name.replace("_", "-")
        if isinstance(value, bool):
            arguments.append(f"--{option}" if value else f"--no-{option}")
        elif isinstance(value, list):
            arguments += [f"--{option}={item}" for item in value]
        elif value is not None:
            arguments.append(f"--{option}={value}")
    return arguments


def _parameters(shown: Collection[str]) -> Iterator[inspect.Parameter]:
    """Yield a Typer parameter for each setting."""
    defaults = node_settings.Settings()
    for title, section in SECTIONS.items():
        for name, placeholder in section.items():
            default = getattr(defaults, name)
            kind: Any = list[str] if isinstance(default, list | dict) else type(default)
            option = typer.Option(
                *(["--tag"] if name == "tags" else []),
                help=node_settings.help_text(name),
                metavar=placeholder,
                hidden=name not in shown,
                rich_help_panel=title,
            )
            yield _parameter(name, Annotated[kind | None, option])


def _parameter(name: str, annotation: Any) -> inspect.Parameter:
    return inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD, default=None, annotation=annotation)
