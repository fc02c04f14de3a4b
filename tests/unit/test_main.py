"""`ariacluster up`: one flag per setting, and exit codes."""

import os
import re
import signal
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import typer

from ariacluster import node_settings
from ariacluster.node_settings import Settings
from ariacluster_node import main
from ariacluster_node.system import logs

EXAMPLES: dict[str, tuple[list[str], Any]] = {
    "name": (["--name", "nas"], "nas"),
    "cluster": (["--cluster", "home"], "home"),
    "bind": (["--bind", "127.0.0.1"], "127.0.0.1"),
    "port": (["--port", "9000"], 9000),
    "peer_port": (["--peer-port", "9100"], 9100),
    "ui": (["--no-ui"], False),
    "ui_port": (["--ui-port", "9200"], 9200),
    "rpc_port": (["--rpc-port", "9300"], 9300),
    "rpc_secret": (["--rpc-secret", "hidden"], "hidden"),
    "tls_cert": (["--tls-cert", "/c", "--tls-key", "/k"], "/c"),
    "tls_key": (["--tls-key", "/k", "--tls-cert", "/c"], "/k"),
    "tls_port": (["--tls-port", "9443", "--tls-cert", "/c", "--tls-key", "/k"], 9443),
    "data": (["--data", "/x"], "/x"),
    "dir": (["--dir", "/y"], "/y"),
    "allow_host": (["--allow-host", "nas.example.org"], ["nas.example.org"]),
    "allow_origin": (["--allow-origin", "http://localhost:5173"], ["http://localhost:5173"]),
    "allow_network": (["--allow-network", "203.0.113.0/24"], ["203.0.113.0/24"]),
    "join": (["--join", "a", "--join", "b:9"], ["a:8000", "b:9"]),
    "allow_local": (["--allow-local"], True),
    "pairing_time": (["--pairing-time", "0"], 0.0),
    "owner": (["--owner", "ann"], "ann"),
    "published_on": (["--published-on", "127.0.0.1"], "127.0.0.1"),
    "mdns": (["--no-mdns"], False),
    "tags": (["--tag", "place=attic", "--tag", "disk=ssd"], {"place": "attic", "disk": "ssd"}),
    "slots": (["--slots", "8"], 8),
    "drained": (["--drained"], True),
    "machine": (["--machine", "laptop"], "laptop"),
    "forget_after": (["--forget-after", "3600"], 3600.0),
    "node_timeout": (["--node-timeout", "7.5"], 7.5),
    "dht": (["--no-dht"], False),
    "dht_entry": (["--dht-entry", "router.example:6881"], "router.example:6881"),
    "torrent_port": (["--torrent-port", "51820"], 51820),
    "aria2c": (["--aria2c", "/z"], "/z"),
    "proxy": (["--proxy", "http://me:pw@proxy:3128"], "http://me:pw@proxy:3128"),
    "ca_certificate": (["--ca-certificate", __file__], __file__),
    "check_certificate": (["--no-check-certificate"], False),
    "on_arrival": (["--on-arrival", "sync"], "sync"),
    "hf_cache": (["--hf-cache", "on"], "on"),
    "on_arrival_timeout": (["--on-arrival-timeout", "5"], 5),
    "log_level": (["--log-level", "debug"], "debug"),
    "log_format": (["--log-format", "json"], "json"),
}


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Settings]]:
    """The settings of the nodes that `main` would have started."""
    seen: list[Settings] = []
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    async def run_node(settings: Settings, _supervisor: object) -> None:
        seen.append(settings)
        os.kill(os.getpid(), signal.SIGTERM)

    monkeypatch.setattr(main, "run_node", run_node)
    monkeypatch.setattr(logs, "configure", lambda _level, _form: None)
    for variable in [f"{node_settings.ENVIRONMENT}{name.upper()}" for name in node_settings.FIELDS]:
        monkeypatch.delenv(variable, raising=False)
    yield seen
    for number, handler in before.items():
        signal.signal(number, handler)


def start(monkeypatch: pytest.MonkeyPatch, arguments: Sequence[str]) -> int:
    monkeypatch.setattr(sys, "argv", ["ariacluster-node", *arguments])
    with pytest.raises(SystemExit) as ended:
        main.main()
    return int(ended.value.code or 0)


def parameters() -> dict[str, Any]:
    return {parameter.name or "": parameter for parameter in typer.main.get_command(main.app).params}


def test_flags_match_the_settings_and_their_descriptions() -> None:
    flags = [name for name in node_settings.FIELDS if name not in node_settings.SECRET_CHARS]
    assert set(parameters()) == {*flags, "config"}
    for name in flags:
        assert getattr(parameters()[name], "help", None) == node_settings.help_text(name)


@pytest.mark.parametrize("name", node_settings.SECRET_CHARS)
def test_secret_is_read_from_its_file(
    name: str, started: list[Settings], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "secret"
    arguments = [f"--{name.replace('_', '-')}-file", str(file), "--join", f"nas/{'c' * 24}"]
    assert start(monkeypatch, arguments) == 2
    for content, code in (("", 2), ("short", 2), ("s" * 32 + "\n", 0)):
        file.write_text(content)
        assert start(monkeypatch, arguments) == code
    [settings] = started
    assert (getattr(settings, name), settings.join_codes) == ("s" * 32, {"nas:8000": "c" * 24})
    assert not any(secret in repr(settings.for_other_programs()) for secret in ("s" * 32, "c" * 24))


@pytest.mark.parametrize(
    "name", [name for name in node_settings.FIELDS if name.removesuffix("_file") not in node_settings.SECRET_CHARS]
)
def test_flag_changes_only_its_setting(name: str, started: list[Settings], monkeypatch: pytest.MonkeyPatch) -> None:
    arguments, value = EXAMPLES[name]
    assert start(monkeypatch, arguments) == 0
    [settings] = started
    assert getattr(settings, name) == value
    given = {name, "tls_cert", "tls_key"} if name.startswith("tls_") else {name}  # these work only together
    others = [other for other in node_settings.FIELDS if other not in given]
    assert all(getattr(settings, other) == getattr(Settings(), other) for other in others)


def test_flag_overrides_config_file(started: list[Settings], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "node.toml"
    file.write_text('slots = 2\nname = "file"\n')
    assert start(monkeypatch, ["--config", str(file), "--slots", "3"]) == 0
    assert (started[0].slots, started[0].name) == (3, "file")


@pytest.mark.parametrize(
    "arguments",
    [
        ["--slots", "0"],
        ["--slots", "x"],
        ["--tag", "attic"],
        ["--nothing"],
        ["--config", "/no"],
        ["--ca-certificate", "/no"],
        ["--proxy", "gopher://x"],
    ],
)
def test_invalid_arguments_exit_with_code_2(
    arguments: list[str], started: list[Settings], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A supervisor such as systemd must not restart the node then."""
    assert start(monkeypatch, arguments) == main.ExitCode.INVALID_CONFIG == 2
    assert not started
    assert re.search("error|Error", capsys.readouterr().err)


def test_unknown_variable_exits_with_code_2(
    started: list[Settings], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("ARIACLUSTER_SLOT", "3")
    assert (start(monkeypatch, []), started) == (2, [])
    assert re.search("ARIACLUSTER_SLOT.*'slots'", capsys.readouterr().err)
