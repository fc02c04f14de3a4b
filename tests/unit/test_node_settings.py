import re
import tomllib
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ariacluster import node_settings
from ariacluster.domain.errors import StartFailed

EXAMPLE = Path(__file__).parents[2] / "config" / "node.toml"


def write_config(tmp_path: Path, text: str) -> Path:
    file = tmp_path / "node.toml"
    file.write_text(text)
    return file


def load_error(*args: Any, **kwargs: Any) -> StartFailed:
    with pytest.raises(StartFailed) as caught:
        node_settings.load(*args, **kwargs)
    return caught.value


def test_defaults_without_any_source() -> None:
    settings = node_settings.load({"slots": None}, {"PATH": "/bin", "HOME": "/"})
    assert settings == node_settings.Settings()
    assert (settings.port, settings.ui_port, settings.slots) == (0, 0, 5)
    assert settings.data_folder.is_absolute()
    assert settings.download_folder.is_absolute()


def test_flag_overrides_environment_overrides_file_overrides_default(tmp_path: Path) -> None:
    file = write_config(tmp_path, 'name = "file"\nslots = 2\nport = 9000\n')
    environment = {"ARIACLUSTER_NAME": "environment", "ARIACLUSTER_SLOTS": "3"}
    settings = node_settings.load({"name": "flag", "slots": None}, environment, file)
    assert (settings.name, settings.slots, settings.port, settings.bind) == ("flag", 3, 9000, "::")


def test_config_file_from_environment_or_flag(tmp_path: Path) -> None:
    environment = {"ARIACLUSTER_CONFIG": str(write_config(tmp_path, "slots = 2"))}
    assert node_settings.load({}, environment).slots == 2
    (tmp_path / "other.toml").write_text("slots = 3")
    assert node_settings.load({}, environment, tmp_path / "other.toml").slots == 3


def test_file_of_the_user_is_read_unless_another_or_none_is_named(tmp_path: Path) -> None:
    node_settings.update_file(tmp_path / ".config/ariacluster/node.toml", {"slots": 2})
    home = {"HOME": str(tmp_path)}
    assert node_settings.load({}, home).slots == 2
    assert node_settings.load({}, {"XDG_CONFIG_HOME": str(tmp_path / ".config")}).slots == 2
    assert node_settings.load({}, home | {"ARIACLUSTER_CONFIG": ""}) == node_settings.Settings()
    assert node_settings.load({}, home, EXAMPLE) == node_settings.Settings()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_from_notepad_or_powershell_is_read_and_updated(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "node.toml"
    file.write_text('name = "Büro"\r\n', encoding)
    assert node_settings.read_file(file) == {"name": "Büro"}
    node_settings.update_file(file, {"slots": 2})
    assert node_settings.read_file(file) == {"name": "Büro", "slots": 2}


def test_file_of_the_user_is_in_the_profile_on_windows(tmp_path: Path) -> None:
    assert node_settings.user_file({"USERPROFILE": str(tmp_path)}).is_relative_to(tmp_path)


def test_flag_overrides_an_invalid_saved_value(tmp_path: Path) -> None:
    assert node_settings.load({"slots": 3}, {}, write_config(tmp_path, "slots = 0")).slots == 3


def test_update_keeps_what_the_user_wrote(tmp_path: Path) -> None:
    file = write_config(tmp_path, "# Mine\nslots = 2  # a slow disk\n\n[tags]\nplace = 'attic'\n")
    (link := tmp_path / "link").symlink_to(file)
    node_settings.update_file(link, {"slots": 3, "ui": False})
    assert file.read_text() == "# Mine\nslots = 3  # a slow disk\nui = false\n\n[tags]\nplace = 'attic'\n"
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("before", ["", "tags = {a = 'b'}", "[tags]\na = 'b'\n", "tags.a = 'b'\ntags.c = 'd'\n"])
def test_setting_can_be_appended_after_saved_tags(tmp_path: Path, before: str) -> None:
    file = write_config(tmp_path, before)
    node_settings.update_file(file, {"tags": {"place": "attic"}})
    file.write_text(file.read_text() + "\nslots = 2\n")
    assert node_settings.read_file(file) == {"tags": {"place": "attic"}, "slots": 2}


def test_variables_of_other_programs_are_ignored() -> None:
    assert node_settings.load({}, {"ARIACLUSTER_URL": "http://x", "ARIACLUSTER_PROG": "x"}) == node_settings.Settings()


def test_environment_values_are_parsed_by_type() -> None:
    environment = {
        "ARIACLUSTER_JOIN": "one, two:9000,",
        "ARIACLUSTER_TAGS": "place=attic, query=a=b",
        "ARIACLUSTER_MDNS": "false",
        "ARIACLUSTER_NODE_TIMEOUT": "7.5",
        "ARIACLUSTER_LOG_FORMAT": "json",
    }
    settings = node_settings.load({}, environment)
    assert settings.join == ["one:8000", "two:9000"]
    assert settings.tags == {"place": "attic", "query": "a=b"}
    assert (settings.mdns, settings.node_timeout, settings.log_format) == (False, 7.5, "json")


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("slots = 0", "slots"),
        ("slots = true", "slots"),
        ('port = "many"', "port"),
        ("port = 70000", "port"),
        ("node_timeout = 1", "node_timeout"),
        ('log_level = "loud"', "log_level"),
        ("join = 1", "join"),
        ('join = ["a b"]', "join"),
        ('cluster = "two words"', "cluster"),
        ('cluster = ""', "cluster"),
        (f'name = "{"x" * 64}"', "name"),
        ('name = "a\\tb"', "name"),
        ("peer_port = 8000", "peer_port"),
        ("peer_port = -1", "peer_port"),
        ("peer_port = 65536", "peer_port"),
    ],
)
def test_invalid_value_in_file_names_setting_and_file(tmp_path: Path, text: str, key: str) -> None:
    file = write_config(tmp_path, text)
    error = load_error({}, {}, file)
    assert error.field == key
    assert error.detail.startswith(f"Invalid {key} in the settings file {file}: ")


@pytest.mark.parametrize(
    ("variable", "text"),
    [
        ("SLOTS", ""),
        ("SLOTS", "many"),
        ("MDNS", "perhaps"),
        ("TAGS", "attic"),
        ("TAGS", "=attic"),
        ("JOIN", "one:0"),
        ("CLUSTER", "a/b"),
        ("PEER_PORT", "8000"),
    ],
)
def test_invalid_value_in_environment_names_the_variable(variable: str, text: str) -> None:
    key = variable.lower()
    error = load_error({}, {f"ARIACLUSTER_{variable}": text})
    assert error.field == key
    assert error.detail.startswith(f"Invalid {key} in the environment variable ARIACLUSTER_{variable}: ")


@pytest.mark.parametrize(
    ("key", "value"), [("slots", 0), ("port", -1), ("cluster", "é!"), ("join", ["x:y"]), ("peer_port", 8000)]
)
def test_invalid_flag_names_the_command_line(key: str, value: object) -> None:
    error = load_error({key: value}, {"ARIACLUSTER_SLOTS": "3"})
    assert error.field == key
    assert error.detail.startswith(f"Invalid {key} in the command line: ")


def test_default_raft_port_error_names_the_source_of_the_api_port() -> None:
    error = load_error({}, {"ARIACLUSTER_PORT": "65535"})
    assert error.field == "peer_port"
    assert "ARIACLUSTER_PORT" in error.detail
    assert node_settings.load({"peer_port": 9000}, {"ARIACLUSTER_PORT": "65535"}).consensus_port == 9000


def test_download_folder_with_the_settings_file_is_refused(tmp_path: Path) -> None:
    assert load_error({"dir": str(tmp_path)}, {}, write_config(tmp_path, "")).field == "dir"


@pytest.mark.parametrize("key", ["dir", "data", "password_file"])
@pytest.mark.parametrize("path", ["Media", "~Media/new"])
def test_relative_path_in_the_file_is_refused(tmp_path: Path, key: str, path: str) -> None:
    error = load_error({}, {}, write_config(tmp_path, f'{key} = "{path}"'))
    assert error.field == key and "~/" in error.detail


def test_empty_download_folder_means_the_default() -> None:
    assert node_settings.load({"dir": ""}, {}).download_folder == node_settings.Settings().download_folder


@pytest.mark.parametrize("folder", ["~", "/", "~/..", "~/link", "~/.local/share", "~/.config"])
def test_download_folder_with_own_files_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    """Otherwise a task could write ~/.config/autostart."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "link").symlink_to(tmp_path)
    with pytest.raises(StartFailed, match="Use a folder for downloads alone") as error:
        node_settings.load({"dir": folder, "data": "~/.local/share/ariacluster"}, {"HOME": str(tmp_path)})
    assert error.value.field == "dir"
    assert node_settings.load({"dir": "~/Downloads", "data": "~/.local/share/ariacluster"}, {}).dir == "~/Downloads"


def test_allow_origin_takes_only_origins() -> None:
    assert load_error({}, {"ARIACLUSTER_ALLOW_ORIGIN": "http://localhost:5173,*"}).field == "allow_origin"


@pytest.mark.parametrize("value", ["true", "models", "/srv/downloads/hub"])
def test_hf_cache_is_a_full_path_outside_the_download_folder(value: str) -> None:
    assert load_error({"dir": "/srv/downloads", "hf_cache": value}, {}).field == "hf_cache"


@pytest.mark.parametrize(
    ("environment", "cache"),
    [
        ({"XDG_CACHE_HOME": "/x"}, "/x/huggingface/hub"),
        ({"XDG_CACHE_HOME": "/x", "HF_HOME": "/h"}, "/h/hub"),
        ({"HF_HOME": "/h", "HF_HUB_CACHE": "/c"}, "/c"),
    ],
)
def test_usual_hf_cache_follows_the_variables_of_hf(environment: dict[str, str], cache: str) -> None:
    assert node_settings.usual_hf_cache(environment) == Path(cache)


@pytest.mark.parametrize(("key", "near"), [("slot", "slots"), ("peerport", "peer_port"), ("log-level", "log_level")])
def test_unknown_setting_suggests_a_similar_one(tmp_path: Path, key: str, near: str) -> None:
    file = write_config(tmp_path, f"{key} = 1")
    error = load_error({}, {}, file)
    assert error.detail == f"Unknown setting {key!r} in the settings file {file}. Did you mean {near!r}?"
    assert error.field == key


def test_unknown_variable_lists_all_settings() -> None:
    error = load_error({}, {"ARIACLUSTER_ZZZZZZ": "1"})
    assert error.detail.startswith("Unknown setting 'zzzzzz' in the environment variable ARIACLUSTER_ZZZZZZ.")
    assert all(name in error.detail for name in node_settings.FIELDS)


def test_choices_may_have_any_case(tmp_path: Path) -> None:
    file = write_config(tmp_path, 'machine = "SERVER"\nhf_cache = "Off"\nname = "Server"')
    settings = node_settings.load({"log_format": "JSON"}, {"ARIACLUSTER_LOG_LEVEL": "Debug"}, file)
    assert (settings.machine, settings.hf_cache, settings.name) == ("server", "off", "Server")
    assert (settings.log_format, settings.log_level) == ("json", "debug")


def test_durations_and_lists_may_be_text(tmp_path: Path) -> None:
    file = write_config(tmp_path, 'forget_after = "7d"\nnode_timeout = "10 s"\njoin = "nas:8000, pi:8000"')
    settings = node_settings.load({}, {}, file)
    assert (settings.forget_after, settings.node_timeout, settings.join) == (604_800, 10, ["nas:8000", "pi:8000"])


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ('download_limit = "5M"', "node set NODE --download-limit"),
        ("slots = " + "9" * 5000, "too long"),
        ("join = " + "[" * 2000, "nested too deeply"),
    ],
    ids=["limit of a node", "long number", "deep list"],
)
def test_odd_file_gets_advice(tmp_path: Path, text: str, advice: str) -> None:
    assert advice in load_error({}, {}, write_config(tmp_path, text)).detail


def test_tags_are_read_alike_from_every_source(tmp_path: Path) -> None:
    text, tags = "vpn=yes gpu=yes", {"vpn": "yes", "gpu": "yes"}
    assert node_settings.load({"tags": [text]}, {}).tags == tags
    assert node_settings.load({}, {"ARIACLUSTER_TAGS": text}).tags == tags
    assert node_settings.load({}, {}, write_config(tmp_path, f'tags = "{text}"')).tags == tags
    assert load_error({"tags": [""]}, {}).field == "tags"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('machine = "phone"', "Must be one of auto, desktop, laptop, server."),
        ("slots = 0", "Must be a whole number from 1 to 1,000."),
        ("tags = {gpu = true}", "Each value must be a text."),
        ('speed_limit = "5M"', "speed_limit is a setting of the cluster"),
        ('speed-limit = "5M"', "`ariacluster settings speed_limit=VALUE`"),
        (r'dir = "D:\Users\ann"', "line 2: Between double quotes, a backslash"),
        (r'dir = "D:\Downloads"', "line 2: Between double quotes, a backslash"),
        (r'dir = "D:\"', "line 2: Between double quotes, a backslash"),
        (r'dir = "D:\temp\new"', "Put a Windows path in single quotes"),
        ("name = nas", "line 2: The value must be"),
        ("name = 5 nas", "line 2: The value must be"),
        ('name = "nas', "line 2: A text has no closing quote"),
        ("name = 'nas\nslots = 1", "line 2: A text has no closing quote"),
        ("slots = 1\nslots = 2", "line 3: This setting is set twice."),
        ('join = ["a"', "line 2: A list or table lacks"),
        ("slots: 1", "line 2: Write one setting per line"),
    ],
)
def test_mistake_in_the_file_is_explained(tmp_path: Path, text: str, words: str) -> None:
    assert words in load_error({}, {}, write_config(tmp_path, f"# Mine\n{text}\n")).detail


def test_unreadable_config_file_is_named(tmp_path: Path) -> None:
    missing = tmp_path / "none.toml"
    assert str(missing) in load_error({}, {}, missing).detail
    broken = write_config(tmp_path, "slots = ")
    assert f"{broken} is not valid TOML" in load_error({}, {}, broken).detail
    broken.write_bytes(b"name = '\xff'")
    assert f"{broken} is not valid TOML" in load_error({}, {}, broken).detail


@pytest.mark.parametrize(
    ("address", "whole"),
    [
        ("nas", "nas:8000"),
        ("nas.lan:9000", "nas.lan:9000"),
        ("10.0.0.7", "10.0.0.7:8000"),
        ("[::1]", "[::1]:8000"),
        ("[fe80::1%eth0]:9000", "[fe80::1%eth0]:9000"),
    ],
)
def test_join_address_adds_the_default_port(address: str, whole: str) -> None:
    assert node_settings.join_address(address) == whole


@pytest.mark.parametrize(
    "address",
    [
        "",
        ":8000",
        "nas:",
        "nas:0",
        "nas:65536",
        "nas:²",
        "nas:-1",
        "http://nas",
        "a b",
        "a/b",
        "u@nas",
        "::1",
        "fe80::1:8000",
        "[::1",
        "::1]",
        "[nas]",
        "[]:80",
        "[::1]x:80",
    ],
)
def test_invalid_join_address_explains_the_format(address: str) -> None:
    with pytest.raises(StartFailed, match="HOST:PORT") as caught:
        node_settings.join_address(address)
    assert repr(address) in caught.value.detail
    assert caught.value.field == "join"


def test_every_setting_has_a_description() -> None:
    for name in node_settings.FIELDS:
        assert re.fullmatch(r"[A-Z].*\.", node_settings.description(name)), name


def test_example_file_changes_no_default() -> None:
    assert node_settings.load({}, {}, EXAMPLE) == node_settings.Settings()


def test_example_file_lists_all_settings_with_default_and_description() -> None:
    lines = EXAMPLE.read_text().splitlines()
    shown = {match[1]: at for at, line in enumerate(lines) if (match := re.match(r"# ([a-z0-9_]+) = ", line))}
    assert list(shown) == list(node_settings.FIELDS), "every setting once, in the order of the code"
    values = tomllib.loads("\n".join(lines[at].removeprefix("# ") for at in shown.values()))
    assert msgspec.convert(values, node_settings.Settings) == node_settings.Settings()
    assert values == msgspec.to_builtins(node_settings.Settings())
    for name, at in shown.items():
        comment = [line.removeprefix("# ") for line in lines[_comment_start(lines, at) : at]]
        assert " ".join(comment) == node_settings.description(name)


def _comment_start(lines: list[str], at: int) -> int:
    """Return the index of the first line of the paragraph that contains line `at`."""
    while lines[at - 1].strip():
        at -= 1
    return at


@pytest.mark.parametrize(
    ("flags", "only_joins"),
    [
        ({}, True),
        ({"mdns": False}, False),
        ({"mdns": False, "join": ["nas"]}, True),
        ({"password": "correct horse battery staple"}, False),
    ],
)
def test_node_with_a_join_secret_only_joins_if_it_can_find_a_cluster(
    flags: dict[str, object], only_joins: bool
) -> None:
    assert node_settings.load({"join_secret": "s" * 32} | flags, {}).only_joins is only_joins


@pytest.mark.parametrize(
    ("address", "is_loopback"),
    [("", False), ("127.0.0.1", True), ("[::1]", True), ("0.0.0.0", False), ("::", False), ("192.168.1.2", False)],
)
def test_only_a_loopback_address_keeps_published_ports_on_the_host(address: str, is_loopback: bool) -> None:
    assert node_settings.load({"published_on": address}, {}).is_published_on_loopback is is_loopback


@pytest.mark.parametrize(("key", "value"), [("published_on", "localhost"), ("forget_after", 59), ("pairing_time", -1)])
def test_invalid_value_for_membership_or_trust_is_refused(key: str, value: object) -> None:
    with pytest.raises(StartFailed) as refused:
        node_settings.load({key: value}, {})
    assert f"Invalid {key} " in refused.value.detail
