"""`service`: have the system run a node, now and after every restart."""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from ariacluster import node_settings
from ariacluster.cli.commands.ui import reachable_url
from ariacluster.cli.node_options import SECTIONS, as_arguments, given_settings, with_node_options
from ariacluster.cli.typer_setup import Invocation, command, group
from ariacluster.client import local_nodes
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError, ConfigError, StartFailed, Unavailable
from ariacluster.host import autostart
from ariacluster.host.autostart import Folders, Service
from ariacluster.installed_programs import find_program
from ariacluster.messages import to_text
from ariacluster.node_settings import PATHS, Settings
from ariacluster.protocol.codes import WaitingResource, code_advice

SEARCH_S = 15
"""The longest wait for a new node to find its cluster, in seconds. It usually takes a few."""

POLL_INTERVAL_S = 0.25
REQUEST_DEADLINE_S = 3


def add_to(app: typer.Typer) -> None:
    """Register the command group `service`."""
    examples = [
        "ariacluster service install                   # start a node now, and whenever you log in",
        "ariacluster service install --dir /mnt/media  # choose or change its download folder",
        "sudo ariacluster service install              # Linux: start it at boot, as its own user",
        "ariacluster service remove",
    ]
    services = group("service", "Keep a node running in the background.", examples)
    app.add_typer(services)
    command(services, "install", examples=examples[:-1])(install)
    command(services, "remove", examples=examples[-1:])(remove)


@with_node_options(shown=SECTIONS["Options"])
async def install(
    invocation: Invocation,
    config: Annotated[Path | None, typer.Option(metavar="FILE", help="Copy the settings from this file.")] = None,
    **options: Any,
) -> None:
    """Start a node now and after every restart of this machine.

    It takes all options of `ariacluster up` and saves them in ~/.config/ariacluster/node.toml. Run it again to change a
    setting; the others stay. With sudo on Linux, the node runs as the user `ariacluster`, and the file is
    /etc/ariacluster/node.toml. You then need no token on localhost, because you are saved as its `owner`.
    """
    service = autostart.service(node_settings.user_file())
    service.check([*as_arguments(options), *(["--config", str(config)] if config else [])])
    program, say = _program(), invocation.output.say
    file = service.settings_file if service.settings_file.exists() else None
    given = given_settings(options)
    changes = _with_absolute_paths((node_settings.read_file(config, given) if config else {}) | given)
    if changes.get("hf_cache") == "on":
        changes["hf_cache"] = _usual_hf_cache(service)
    former_cache = _saved_hf_cache(file)
    service.check_paths(program, _paths_in(changes))
    saved = node_settings.read_file(file, changes) if file else {}
    changes |= {key: folder for key, folder in service.default_folders.items() if not (saved | changes).get(key)}
    if service.is_system and "owner" not in saved | changes and (user := _sudo_user()):
        changes["owner"] = user
    settings = node_settings.load(changes, {}, file)  # The service doesn't get this shell's environment.
    try:
        if changes or not file:
            node_settings.update_file(service.settings_file, changes)
        service.install(
            program, Folders(settings.data_folder, settings.download_folder, settings.hf_cache_folder, former_cache)
        )
    except OSError as error:
        raise StartFailed(f"Can't write {error.filename or 'the files of the service'}: {error.strerror}.") from None
    await asyncio.to_thread(service.start, _watch_for_new_node(settings.data_folder))
    say("The node is running.")
    say(f"Downloads: {settings.download_folder}")
    if settings.hf_cache_folder:
        say(f"Hugging Face cache: {settings.hf_cache_folder}")
    say(f"Settings: {service.settings_file}")
    for note in service.notes():
        say(note)
    say("Show the cluster: ariacluster status")
    say(f"Remove the service: {'sudo ' if service.is_system else ''}ariacluster service remove")
    # The service runs even if its node can't answer these questions yet, and its log has the link and the code, too.
    with contextlib.suppress(AriaClusterError, OSError, msgspec.MsgspecError):
        async with await asyncio.to_thread(_owner_client, settings.data_folder) as client:
            await _show_ways_in(client, settings, say)


async def remove(invocation: Invocation) -> None:
    """Stop the node and remove its service. Downloads, settings and the node's data stay."""
    await asyncio.to_thread(autostart.service(node_settings.user_file()).remove)
    invocation.output.say("The service is removed. Downloads, settings and the node's data are still there.")


def _sudo_user() -> str:
    """Return the name of the user who has run this command with sudo, or an empty string.

    Root is left out, because programs such as Docker forward the connections of others as root.
    """
    return "" if os.environ.get("SUDO_UID", "0") == "0" else os.environ.get("SUDO_USER", os.environ["SUDO_UID"])


def _owner_client(data_folder: Path) -> NodeClient:
    """Return a client with the owner token for the node that runs with this data folder. Blocking."""
    node = msgspec.json.decode((data_folder / local_nodes.NODE_FILE).read_bytes(), type=local_nodes.RunningNode)
    token = (data_folder / local_nodes.TOKEN_FILE).read_text("utf-8")
    return NodeClient(node.url, token=token, deadline=REQUEST_DEADLINE_S)


async def _show_ways_in(client: NodeClient, settings: Settings, say: Callable[[str], object]) -> None:
    """Show the node's code if it should join a cluster, and a link for the first browser if nobody could log in otherwise."""
    # The link comes last, because it belongs to the cluster that the node has chosen.
    waiting = await _wait_for_cluster_or_code(client, settings)
    if waiting and waiting.hosts:
        say(" ".join(map(to_text, code_advice(waiting.code, waiting.hosts, has_losses=waiting.has_losses))))
    if not settings.ui or (await client.access()).locked:
        return
    if not any(token.kind == "login" for token in await client.tokens()):
        link = await client.create_login_link()
        say(f"Open the web app: {reachable_url(link.url, settings.bind, os.environ, opens_here=False)}")
        say("This link works once, within five minutes. For a new one: ariacluster ui")


async def _wait_for_cluster_or_code(client: NodeClient, settings: Settings) -> WaitingResource | None:
    """Return the node's last answer once it has found its cluster or needs its code, or after `SEARCH_S`."""
    waiting, ends = None, time.monotonic() + SEARCH_S
    while time.monotonic() < ends:
        with contextlib.suppress(Unavailable):
            waiting = await client.waiting()
            has_cluster = bool((await client.access()).cluster_id)
            if waiting.hosts or has_cluster:
                break
        await asyncio.sleep(POLL_INTERVAL_S)
    return waiting


def _program() -> Path:
    """Return the full path of the program `ariacluster`."""
    return Path(find_program("ariacluster") or "ariacluster").resolve()


def _watch_for_new_node(data_folder: Path) -> Callable[[], bool]:
    """Return a function that tells whether a node has started to serve with this data folder since this call.

    A node that runs already doesn't count: if it was started by hand, it keeps the service's node from starting.
    """

    def registered_at() -> int | None:
        with contextlib.suppress(OSError):
            return (data_folder / local_nodes.NODE_FILE).stat().st_mtime_ns
        return None

    before = registered_at()
    return lambda: registered_at() not in (before, None)


def _with_absolute_paths(values: dict[str, Any]) -> dict[str, Any]:
    """Return the settings with paths that mean the same in the service's working folder."""
    return values | {key: os.path.abspath(os.path.expanduser(values[key])) for key in PATHS if values.get(key)}


def _usual_hf_cache(service: Service) -> str:
    """Return the value to save for `--hf-cache on`, so that the service uses the same cache as this user's programs.

    That is the cache's path if this shell's environment has moved it, because the service doesn't get that environment.
    """
    if service.is_system:
        raise ConfigError(
            "The system service can't use the cache in your home folder. Use --hf-cache /srv/huggingface, and set "
            "HF_HUB_CACHE to that folder for your programs. Or run this without sudo to install your own service."
        )
    cache = node_settings.usual_hf_cache()
    return "on" if cache == node_settings.usual_hf_cache({}) else str(cache)


def _saved_hf_cache(file: Path | None) -> Path | None:
    """Return the Hugging Face cache that the existing settings file names; None if it names none or is invalid."""
    others = node_settings.FIELDS.keys() - {"hf_cache"}
    # An invalid value is no error here, because the new settings may correct it.
    with contextlib.suppress(ConfigError):
        return Settings(**node_settings.read_file(file, others)).hf_cache_folder if file else None
    return None


def _paths_in(values: dict[str, Any]) -> list[Path]:
    """Return the files and folders that these settings name."""
    cache = Settings(hf_cache=values.get("hf_cache", "")).hf_cache_folder
    return [Path(values[key]) for key in PATHS if values.get(key)] + ([cache] if cache else [])
