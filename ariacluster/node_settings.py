"""The settings of one node, and how they are loaded.

From highest to lowest priority, they come from flags, environment variables (`ARIACLUSTER_*`), the TOML file and defaults.
"""

__lazy_modules__ = ["tomlkit"]  # A running node never writes its settings.

import difflib
import ipaddress
import os
import re
import tomllib
from collections.abc import Callable, Container, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin, get_type_hints

import msgspec
import platformdirs
import tomlkit

from ariacluster.domain.aria2_options import PROXY, is_proxy
from ariacluster.domain.errors import ConfigError, InvalidInput
from ariacluster.domain.member import DEFAULT_NODE_TIMEOUT_S, DEFAULT_SLOTS, is_name
from ariacluster.domain.settings import MAX_FORGET_AFTER_S, MAX_SLOTS, MIN_FORGET_AFTER_S, SETTINGS
from ariacluster.messages import to_text
from ariacluster.protocol.allowed_networks import Admission
from ariacluster.protocol.conversion import convert
from ariacluster.protocol.host_check import parse_origin
from ariacluster.protocol.lock import MIN_PASSWORD_CHARS, check_new_password
from ariacluster.protocol.routes import DEFAULT_PORT, DEFAULT_TLS_PORT, DEFAULT_UI_PORT
from ariacluster.protocol.text_values import read_tag_option, read_tags
from ariacluster.text_files import read_text
from ariacluster.toml_errors import BACKSLASH_ADVICE, explain_syntax_error
from ariacluster.units import parse_duration

Port = Annotated[int, msgspec.Meta(ge=0, le=65535)]
"""A TCP port in the settings, where 0 lets the node choose."""

ENVIRONMENT = "ARIACLUSTER_"
"""The prefix of the environment variables that hold settings."""

NAME_ADVICE = "Use 1 to 63 letters, digits, dots, dashes or underscores, and no dash at the start."

TEMPORARY_NODE = "ARIACLUSTER_TEMPORARY_NODE"
"""The name of the environment variable that tells a node that it runs only for the length of one command."""

NOT_SETTINGS = frozenset({"URL", "TOKEN", "CONFIG", "PROG", "TEMPORARY_NODE"})
"""The `ARIACLUSTER_*` variables that have another purpose, and so must not be refused as unknown settings."""

PATHS = ("dir", "data", "aria2c", "ca_certificate", "tls_cert", "tls_key", "password_file", "join_secret_file")
"""The settings that name a file or a folder."""

DEFAULT_DIR = "~/Downloads/aria-cluster"

MAX_PAIRING_TIME_S = 30 * 86_400
"""The longest pairing time. It is limited because a neighbor's new node can join during that time, too."""

ADDRESS_SEPARATOR = "+"
"""Stands between several addresses in an invitation. A comma would split the value of `ARIACLUSTER_JOIN`."""

SECRET_CHARS = {"password": MIN_PASSWORD_CHARS, "join_secret": 32}
"""The minimum length of each secret setting that can also be read from a file.

These settings have no flag, because every user of a machine can read the command lines of its processes.
"""


def describe(sentence: str) -> msgspec.Meta:
    """Return the annotation that gives a setting its description."""
    return msgspec.Meta(description=sentence)


class Settings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of one node.

    The description of each field is the help text of its flag, and its comment in `config/node.toml`.
    """

    name: Annotated[str, describe("Name of this node. Default: the host name.")] = ""
    cluster: Annotated[str, describe("Name of the cluster to join or create.")] = "default"
    bind: Annotated[
        str, describe("Address to listen on. :: means all; with 127.0.0.1 only this machine can connect.")
    ] = "::"
    port: Annotated[Port, describe(f"Port of the API. Default (0): {DEFAULT_PORT}, or the next free port.")] = 0
    peer_port: Annotated[Port, describe("Port on which the nodes talk to each other. Default (0): API port + 1.")] = 0
    ui: Annotated[bool, describe("Serve the web app.")] = True
    ui_port: Annotated[
        Port, describe(f"Port of the web app. Default (0): {DEFAULT_UI_PORT}, or the next free port.")
    ] = 0
    rpc_port: Annotated[
        int,
        msgspec.Meta(ge=0, le=65535),
        describe("Port that serves only aria2's RPC; its clients use it by default. Skipped if in use. 0: none."),
    ] = 6800
    rpc_secret: Annotated[str, describe("Secret that aria2 clients must send. Default: none.")] = ""
    tls_cert: Annotated[
        str, describe("Certificate chain (PEM) for HTTPS: the web app uses it, and the API gets a second port.")
    ] = ""
    tls_key: Annotated[
        str, describe("Private key (PEM) of the certificate for HTTPS. Both are loaded again when they change.")
    ] = ""
    tls_port: Annotated[
        Port, describe(f"Port of the API and RPC over HTTPS. Default (0): {DEFAULT_TLS_PORT}, or the next free port.")
    ] = 0
    data: Annotated[
        str, describe("Folder for the state of this node. Default on Linux: ~/.local/share/ariacluster.")
    ] = ""
    dir: Annotated[str, describe("Folder for downloads.")] = DEFAULT_DIR
    join: Annotated[
        list[str],
        describe("Addresses (HOST or HOST:PORT) of nodes to join when mDNS can't find them, or an invitation."),
    ] = []
    password: Annotated[str, describe("Password for the cluster, if it has none yet.")] = ""
    password_file: Annotated[str, describe("File with a password for the cluster, if it has none yet.")] = ""
    join_secret: Annotated[
        str, describe("Long random secret with which nodes join each other without an invitation.")
    ] = ""
    join_secret_file: Annotated[
        str, describe("File with a long random secret with which nodes join each other without an invitation.")
    ] = ""
    pairing_time: Annotated[
        float,
        msgspec.Meta(ge=0, le=MAX_PAIRING_TIME_S),
        describe(
            "New nodes on one LAN join each other for this many seconds, or until the first download. 0: every node needs its "
            "code."
        ),
    ] = 10_800.0
    owner: Annotated[
        str,
        describe(
            "Another user of this machine (name or id) who needs no token on localhost, like the node's own. Not on Windows."
        ),
    ] = ""
    published_on: Annotated[
        str,
        describe(
            "For a container: the host's address on which its ports are published. With 127.0.0.1, the host's users need no "
            "token."
        ),
    ] = ""
    allow_host: Annotated[
        list[str],
        describe(
            "Other host names under which this node may be opened. IP addresses, the machine's own name and the node's name "
            "always work; on loopback, only localhost and its addresses."
        ),
    ] = []
    allow_origin: Annotated[
        list[str],
        describe(
            "Web pages that may load models through this node's mirror of Hugging Face, such as http://localhost:5173."
        ),
    ] = []
    allow_network: Annotated[
        list[str],
        describe(
            "Public networks that may use this node, such as 203.0.113.0/24. Private networks and those of this machine always "
            "may."
        ),
    ] = []
    allow_local: Annotated[
        bool,
        describe("Let all downloads use servers on this machine (localhost), even those added on other machines."),
    ] = False
    mdns: Annotated[bool, describe("Find other nodes with mDNS.")] = True
    tags: Annotated[dict[str, str], describe("Tags of this node (KEY = VALUE). A download can require tags.")] = {}
    slots: Annotated[int, msgspec.Meta(ge=1, le=MAX_SLOTS), describe("Number of simultaneous downloads.")] = (
        DEFAULT_SLOTS
    )
    drained: Annotated[
        bool,
        describe(
            "Start drained: this node gets no downloads or copies, but as a third node it lets the cluster survive the loss of "
            "any one. `ariacluster node drain --undo` lasts until its next start."
        ),
    ] = False
    machine: Annotated[
        Literal["auto", "server", "desktop", "laptop"],
        describe(
            "Kind of this machine: a server is always on, a desktop sleeps, a laptop also visits other networks. auto: "
            "laptop with a battery, desktop once it has slept, otherwise server."
        ),
    ] = "auto"
    forget_after: Annotated[
        float,
        msgspec.Meta(ge=0, le=MAX_FORGET_AFTER_S),
        describe("Remove an offline node after this many seconds, if enough others are online. Default (0): never."),
    ] = 0.0
    node_timeout: Annotated[
        float,
        msgspec.Meta(ge=2, le=86400),
        describe("Move downloads off an offline node after at most this many seconds."),
    ] = DEFAULT_NODE_TIMEOUT_S
    dht: Annotated[bool, describe("Find BitTorrent peers through the public DHT and on the LAN.")] = True
    dht_entry: Annotated[
        str,
        describe("Address (HOST:PORT) through which this node enters the DHT. Empty: only those that it remembers."),
    ] = "dht.transmissionbt.com:6881"
    torrent_port: Annotated[
        Port,
        describe("TCP and UDP port for BitTorrent, such as one that a VPN forwards. Default (0): one of 6881-6999."),
    ] = 0
    aria2c: Annotated[
        str, describe("Path of aria2c. Default: aria2 1.37 from PATH, otherwise the one installed with Aria Cluster.")
    ] = ""
    proxy: Annotated[
        str,
        describe(
            "Proxy for downloads: [http|https|socks5h://][USER:PASSWORD@]HOST[:PORT]. Default: $https_proxy and the like."
        ),
    ] = ""
    ca_certificate: Annotated[
        str, describe("File with further CA certificates (PEM), to download from servers with their own certificates.")
    ] = ""
    check_certificate: Annotated[bool, describe("Verify the certificates of the servers that files come from.")] = True
    on_arrival: Annotated[
        str,
        describe(
            "Shell command to run when a download or a whole folder has arrived on this node. It gets $DOWNLOAD_PATH. "
            "On Windows, PowerShell runs it, and it gets $env:DOWNLOAD_PATH."
        ),
    ] = ""
    on_arrival_timeout: Annotated[
        int, msgspec.Meta(ge=1, le=604_800), describe("Kill the command of on_arrival after this many seconds.")
    ] = 600
    hf_cache: Annotated[
        str,
        describe(
            "Link the models that this node keeps into the cache of Hugging Face, so that programs load them by name: on, "
            "off, or the folder of that cache."
        ),
    ] = "off"
    log_level: Annotated[
        Literal["debug", "info", "warning", "error"], describe("Lowest level to log: debug, info, warning or error.")
    ] = "info"
    log_format: Annotated[
        Literal["auto", "text", "json"],
        describe("Format of the log: text, json, or auto: text, but short messages in a terminal."),
    ] = "auto"

    @property
    def consensus_port(self) -> int:
        """The port on which nodes talk to each other: `peer_port`, or else the port after that of the API."""
        return self.peer_port or self.port + 1

    @property
    def join_codes(self) -> dict[str, str]:
        """The addresses of `join`, each with its invitation code or an empty string."""
        targets = (text.partition("/") for text in self.join)
        return {address: code for addresses, _, code in targets for address in addresses.split(ADDRESS_SEPARATOR)}

    @property
    def only_joins(self) -> bool:
        """Whether this node only joins existing clusters, and never creates one.

        That includes a node with a join secret but no password, unless it has no way to find a cluster.
        """
        return bool(self.join or (self.join_secret and not self.password and self.mdns))

    @property
    def is_published_on_loopback(self) -> bool:
        """Whether only the host of this container can reach its published ports, according to `published_on`."""
        address = _parse_ip(self.published_on)
        return address is not None and address.is_loopback

    @property
    def data_folder(self) -> Path:
        """The absolute path of the folder with this node's state."""
        return Path(self.data or platformdirs.user_data_dir("ariacluster")).expanduser().absolute()

    @property
    def ui_folder(self) -> Path:
        """The folder in which the web app stores its own data."""
        return self.data_folder / "ui"

    @property
    def aria2c_path(self) -> Path | None:
        """The aria2c program that the user has chosen, or None if the node should look for one."""
        return Path(self.aria2c).expanduser() if self.aria2c else None

    @property
    def ca_file(self) -> Path | None:
        """The absolute path of the file with further CA certificates, or None if there is none."""
        return Path(self.ca_certificate).expanduser().absolute() if self.ca_certificate else None

    @property
    def tls_files(self) -> tuple[Path, Path] | None:
        """The paths of the certificate and the key for HTTPS, or None without HTTPS.

        Symbolic links are not resolved, because certbot renews a certificate by changing them.
        """
        if not self.tls_cert:
            return None
        return Path(self.tls_cert).expanduser().absolute(), Path(self.tls_key).expanduser().absolute()

    @property
    def download_folder(self) -> Path:
        """The absolute path of the folder for downloads."""
        return Path(self.dir or DEFAULT_DIR).expanduser().absolute()

    @property
    def hf_cache_folder(self) -> Path | None:
        """The Hugging Face cache into which this node links its models, or None if that is turned off."""
        if self.hf_cache in ("", "off"):
            return None
        return usual_hf_cache() if self.hf_cache == "on" else Path(os.path.abspath(os.path.expanduser(self.hf_cache)))

    def for_other_programs(self) -> Settings:
        """Return a copy of the settings that other programs may read: without secrets, and with absolute folders."""
        return msgspec.structs.replace(
            self,
            rpc_secret="",
            password="",
            join_secret="",
            on_arrival="",
            join=list(self.join_codes),
            proxy=self.proxy.rpartition("@")[2],
            data=str(self.data_folder),
            dir=str(self.download_folder),
        )


COMMAND_LINE = "the command line"
SETTINGS_FILE = "the settings file"


class Given(NamedTuple):
    """The value of a setting, together with the place where the user has set it."""

    value: Any
    source: str
    """The place in words for an error message, such as `the environment variable ARIACLUSTER_PORT`."""


class _Mistake(NamedTuple):
    """An invalid setting, and a sentence that tells the user how to correct it."""

    setting: str
    reason: str


FIELDS = {field.name: field for field in msgspec.structs.fields(Settings)}

_CHOICES = {"hf_cache": ("on", "off")} | {
    name: get_args(hint) for name, hint in get_type_hints(Settings).items() if get_origin(hint) is Literal
}
"""The words from which a setting's value is chosen. Users may write them in any case."""

_DURATIONS = ("pairing_time", "forget_after", "node_timeout")
"""The settings in seconds, which may also have a unit."""


def description(name: str) -> str:
    """Return the description of a setting, one sentence or two."""
    metas = getattr(Settings.__annotations__[name], "__metadata__", ())
    return next(str(meta.description) for meta in metas if meta.description)


def help_text(name: str) -> str:
    """Return the description of a setting with its default, for `--help`."""
    text, default = description(name), getattr(Settings(), name)
    if "Default" in text or default in ("", [], {}, False):
        return text
    if default is True:
        return f"{text} Default: yes."
    if isinstance(default, float):
        return f"{text} Default: {default:g}."
    return f"{text} Default: {default}."


def user_file(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the place of the user's settings file (XDG Base Directory Specification)."""
    home = environment.get("HOME") or environment.get("USERPROFILE", "/")
    folder = environment.get("XDG_CONFIG_HOME") or Path(home, ".config")
    return Path(folder, "ariacluster", "node.toml")


def usual_hf_cache(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the cache folder that Hugging Face's own programs use in this environment.

    See huggingface.co/docs/huggingface_hub/package_reference/environment_variables.
    """
    home = environment.get("HF_HOME") or f"{environment.get('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    cache = environment.get("HF_HUB_CACHE") or environment.get("HUGGINGFACE_HUB_CACHE") or f"{home}/hub"
    return Path(os.path.abspath(os.path.expandvars(os.path.expanduser(cache))))


def default_file(environment: Mapping[str, str]) -> Path | None:
    """Return the settings file to read if no flag names one, or None if there is none.

    `ARIACLUSTER_CONFIG` names the file, and an empty value means no file. Without that variable, the user's own file is read if
    it exists.
    """
    if (named := environment.get(f"{ENVIRONMENT}CONFIG")) is not None:
        return Path(named) if named else None
    file = user_file(environment)
    return file if os.path.lexists(file) else None


def load(flags: Mapping[str, Any], environment: Mapping[str, str] = os.environ, file: Path | None = None) -> Settings:
    """Return the checked settings from the flags, the environment and the file. Flags that are None or empty are ignored.

    Raises a `ConfigError` that names the setting, where it was set, and what to do.
    """
    given = _read_environment(environment)
    flags = normalize(flags)
    given |= {key: Given(value, COMMAND_LINE) for key, value in flags.items() if value not in (None, (), [], {})}
    if file := file or default_file(environment):
        given |= {key: Given(value, f"{SETTINGS_FILE} {file}") for key, value in read_file(file, given).items()}
    _check_paths(given)
    given |= _read_secrets(given)
    settings = _convert({key: value for key, (value, _) in given.items()}, COMMAND_LINE)
    if error := _find_error(settings, file or user_file(environment)):
        key, reason = error
        # If the user hasn't set the invalid value, it follows from another setting: `peer_port` from `port`, for example.
        source = next((given[name].source for name in (key, "port", "data") if name in given), "the defaults")
        raise _invalid(key, source, reason)
    return msgspec.structs.replace(settings, join=[join_address(address) for address in settings.join])


def _check_paths(given: Mapping[str, Given]) -> None:
    """Refuse `~USER` of an unknown user, and a relative path in the file, which would change with the working folder."""
    for key, (path, source) in given.items():
        is_relative = key in PATHS and path and not os.path.isabs(os.path.expanduser(path))
        if is_relative and (path.startswith("~") or source.startswith(SETTINGS_FILE)):
            raise _invalid(key, source, f"{path!r} is not a full path. Start it with /, ~/ or a drive.")


def _read_secrets(given: Mapping[str, Given]) -> dict[str, Given]:
    """Return the password and the join secret, each given directly or in a file. The file has priority.

    Raises `ConfigError` if a file can't be read, or if a secret is too short.
    """
    found = {key: given[key] for key in SECRET_CHARS if key in given and given[key].value}
    for key, least in SECRET_CHARS.items():
        if (file := given.get(f"{key}_file")) and file.value:
            try:
                secret = read_text(Path(file.value).expanduser()).rstrip("\r\n")
                found[key] = Given(secret, f"the file {file.value}")
            except (OSError, ValueError) as error:
                raise _invalid(f"{key}_file", file.source, f"Can't read it as text ({error}).") from None
        if key in found and len(found[key].value) < least:
            raise _invalid(
                key, found[key].source, f"Use at least {least} characters. A password manager can make random ones."
            )
    return found


def _find_error(settings: Settings, file: Path) -> _Mistake | None:
    """Return the first mistake in the settings that the type checks can't find, or None if all are valid."""
    if settings.consensus_port > 65535:
        return _Mistake("peer_port", "The port between the nodes (peer_port, or port + 1) must be between 1 and 65535.")
    if settings.consensus_port == (settings.port or DEFAULT_PORT):
        return _Mistake(
            "peer_port", "The API needs another port than the one between the nodes. Change port or peer_port."
        )
    if not is_name(settings.cluster):
        return _Mistake("cluster", NAME_ADVICE)
    if reason := _unsafe_download_folder(settings, file):
        return _Mistake("dir", reason)
    if reason := _unusable_hf_cache(settings):
        return _Mistake("hf_cache", reason)
    if settings.name and not is_name(settings.name):
        return _Mistake("name", NAME_ADVICE)
    if 0 < settings.forget_after < MIN_FORGET_AFTER_S:
        return _Mistake("forget_after", f"Use at least {MIN_FORGET_AFTER_S} seconds, or 0 for never.")
    if settings.proxy and not is_proxy(settings.proxy):
        return _Mistake("proxy", f"Use {to_text(PROXY.expected)}.")
    return _find_torrent_error(settings) or _find_certificate_error(settings) or _find_access_error(settings)


def _find_torrent_error(settings: Settings) -> _Mistake | None:
    if 0 < settings.torrent_port < 1024:
        return _Mistake("torrent_port", "aria2 needs a port from 1024 to 65535.")
    # aria2 runs only the DHT of IPv4, so an IPv6 address would be of no use.
    entry = re.fullmatch(r"[A-Za-z0-9_.-]+:([0-9]{1,5})", settings.dht_entry)
    if settings.dht_entry and not (entry and 1 <= int(entry[1]) <= 65535):
        return _Mistake("dht_entry", "Write HOST:PORT, with a host name or an IPv4 address.")
    return None


def _find_certificate_error(settings: Settings) -> _Mistake | None:
    for key in ("tls_cert", "tls_key", "tls_port"):
        if getattr(settings, key) and not (settings.tls_cert and settings.tls_key):
            return _Mistake(key, "HTTPS needs a certificate and its key. Set both tls_cert and tls_key.")
    if settings.ca_certificate and not Path(settings.ca_certificate).expanduser().is_file():
        return _Mistake("ca_certificate", f"The file {settings.ca_certificate} does not exist.")
    return None


def _find_access_error(settings: Settings) -> _Mistake | None:
    """Return the first mistake in the settings that say whom the node joins, and who may use it."""
    checks: dict[str, Callable[[Any], object]] = {
        "join": lambda addresses: list(map(join_address, addresses)),
        "password": check_new_password,
        "allow_network": Admission,
    }
    for key, check in checks.items():
        try:
            if value := getattr(settings, key):
                check(value)
        except (ConfigError, InvalidInput) as error:
            return _Mistake(key, error.detail)
    if settings.published_on and _parse_ip(settings.published_on) is None:
        return _Mistake("published_on", "Write an IP address, such as 127.0.0.1 or 0.0.0.0.")
    for origin in settings.allow_origin:
        if not parse_origin(origin):
            return _Mistake("allow_origin", f"{origin!r} is not an origin. Write SCHEME://HOST[:PORT], without a path.")
    return None


def _parse_ip(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the IP address in the text, or None. An IPv6 address may have brackets, as in Docker's published ports."""
    try:
        return ipaddress.ip_address(text.removeprefix("[").removesuffix("]"))
    except ValueError:
        return None


def _unusable_hf_cache(settings: Settings) -> str:
    if settings.hf_cache not in ("", "on", "off") and not os.path.isabs(os.path.expanduser(settings.hf_cache)):
        return "Use on, off, or a full path that starts with /, ~/ or a drive."
    if (cache := settings.hf_cache_folder) and cache.resolve().is_relative_to(settings.download_folder.resolve()):
        return f"A download could write any model into {cache}. Choose a place outside the download folder."
    return ""


def _unsafe_download_folder(settings: Settings, file: Path) -> str:
    """Return why the download folder is unsafe, or an empty string if it is safe.

    Servers and programs with a token can choose the name of a download, so the folder must not contain files that matter.
    """
    folder = settings.download_folder.resolve()
    if Path.home().resolve().is_relative_to(folder):
        return f"{folder} contains your own files, which a download could replace. Use a folder for downloads alone."
    if settings.data_folder.resolve().is_relative_to(folder):
        return f"{folder} contains the data folder of this node. Use a folder for downloads alone."
    # This applies even if the settings file doesn't exist yet, because it can name a command that the node runs.
    if file.resolve().is_relative_to(folder):
        return f"A download could write the settings file {file}. Use a folder for downloads alone."
    return ""


def join_address(text: str) -> str:
    """Return `HOST` or `HOST:PORT` as `HOST:PORT`, with the default port if there is none.

    An IPv6 address needs brackets. An invitation may have several addresses, and its `/CODE` stays at the end. Raises
    `ConfigError`.
    """
    text, code = re.split(r"(?<!/)(?=/\w{4,}\Z)|\Z", text, maxsplit=1)
    return ADDRESS_SEPARATOR.join(map(_with_port, text.split(ADDRESS_SEPARATOR))) + code


def _with_port(text: str) -> str:
    host, separator, port = text.rpartition(":")
    if not separator or text.endswith("]"):
        host, port = text, str(DEFAULT_PORT)
    if not _is_host(host) or not re.fullmatch("[0-9]{1,5}", port) or not 1 <= int(port) <= 65535:
        raise ConfigError(f"Invalid address {text!r}. Write HOST or HOST:PORT, and IPv6 as [::1]:8000.", field="join")
    return f"{host}:{port}"


def parse_join_target(text: str) -> tuple[str, str]:
    """Return `HOST:PORT` and the invitation code in what a user has entered for `join`. Both may be empty.

    People also paste the whole command of an invitation, or the URL of a node's API. Raises `ConfigError`.
    """
    words = [word.strip("'\"`") for word in text.split()]
    for word, following in pairwise(words):
        if word in ("join", "--join"):
            words = [following]
            break
    target = " ".join(words).removeprefix("http://").rstrip("/")
    if _is_host(f"[{target}]"):  # Other programs print an IPv6 address without brackets.
        target = f"[{target}]"
    address, _, code = join_address(target).partition("/") if target else ("", "", "")
    return address, code


def _is_host(host: str) -> bool:
    if not host.startswith("["):
        return re.fullmatch(r"[\w.-]+", host) is not None
    try:
        ipaddress.IPv6Address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return False
    return host.endswith("]")


def read_file(file: Path, overridden: Container[str] = ()) -> dict[str, Any]:
    """Return the settings in a TOML file. Raises `ConfigError`.

    The settings named in `overridden` are left out without being checked, so a flag can make up for a mistake in the file.
    """
    source = f"{SETTINGS_FILE} {file}"
    try:
        values = tomllib.loads(read_text(file))
    except OSError as error:
        raise ConfigError(f"Can't read {source}: {error.strerror}.") from None
    except UnicodeDecodeError:
        raise ConfigError(f"{_capitalize(source)} is not valid TOML. Save it as UTF-8.") from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{_capitalize(source)} is not valid TOML in {explain_syntax_error(error)}") from None
    except ValueError, RecursionError:
        raise ConfigError(f"{_capitalize(source)} has a value that is too long or nested too deeply.") from None
    values = normalize({key: value for key, value in values.items() if key not in overridden}, source)
    for key, value in values.items():
        _check_name(key, source)
        # "D:\temp\new" is valid TOML, but has a tab and a line break in place of its backslashes.
        if key in (*PATHS, "hf_cache") and isinstance(value, str) and re.search(r"[\x00-\x1f]", value):
            raise _invalid(key, source, BACKSLASH_ADVICE)
    _convert(values, source)
    return values


def update_file(file: Path, values: Mapping[str, Any]) -> None:
    """Set values in a TOML file, and keep its comments and other settings.

    Afterwards only the file's owner can read it, because settings may be secret.
    """
    file = file.resolve()  # The file may be a symbolic link into a repository of dotfiles, and must stay one.
    document = tomlkit.parse(read_text(file) if file.exists() else "# `ariacluster up --help` lists all settings.\n")
    for key, value in values.items():
        if isinstance(value, dict):
            # Under a [table] heading, settings that the user appends later would become a part of the table.
            document.pop(key, None)
            document[key] = table = tomlkit.inline_table()
            table.update(value)
        else:
            document[key] = value
    file.parent.mkdir(parents=True, exist_ok=True)
    temporary = file.with_name(f".{file.name}.new")
    temporary.touch(0o600)
    temporary.write_text(document.as_string(), encoding="utf-8")
    temporary.replace(file)


def _read_environment(environment: Mapping[str, str]) -> dict[str, Given]:
    """Return the settings in the `ARIACLUSTER_*` variables. Raises `ConfigError` for an unknown name or a wrong type."""
    given: dict[str, Given] = {}
    for variable, text in environment.items():
        name = variable.removeprefix(ENVIRONMENT)
        if name == variable or name in NOT_SETTINGS:
            continue
        key = name.lower()
        source = f"the environment variable {variable}"
        _check_name(key, source)
        values = normalize({key: text}, source)
        _convert(values, source)
        given[key] = Given(values[key], source)
    return given


def _parse_text(key: str, text: str) -> Any:
    """Return the choice, list or duration that a setting's text stands for; else the text. `_convert` reads the rest."""
    if text.lower() in _CHOICES.get(key, ()):
        return text.lower()
    if FIELDS[key].default_factory is list:
        return text.replace(",", " ").split()
    if key in _DURATIONS and (seconds := parse_duration(text)) is not None:
        return seconds
    return text


def normalize(values: Mapping[str, Any], source: str = COMMAND_LINE) -> dict[str, Any]:
    """Return raw settings with the choices, lists, durations and tags that their texts stand for. Raises `ConfigError`."""
    normalized = dict(values)
    for key, value in values.items():
        if isinstance(value, str) and key in FIELDS:
            normalized[key] = _parse_text(key, value)
    tags = values.get("tags")
    texts = [tags] if isinstance(tags, str) else tags
    if isinstance(texts, list) and all(isinstance(text, str) for text in texts):
        # An unset shell variable in `service install --tag "$TAG"` must not delete the saved tags.
        if isinstance(tags, list) and not all(map(str.strip, texts)):
            raise _invalid("tags", source, "A tag is empty. Write KEY=VALUE.")
        try:
            read = read_tag_option if isinstance(tags, list) else read_tags
            normalized["tags"] = {key: value for text in texts for key, value in read(text, "tags").items()}
        except InvalidInput as error:
            raise _invalid("tags", source, error.detail) from None
    return normalized


def _convert(values: Mapping[str, Any], source: str) -> Settings:
    """Build `Settings` from normalized values. Raises `ConfigError` with `source` in its text if a value is not allowed."""
    try:
        return convert(values, Settings, strict=False)
    except InvalidInput as error:
        raise _invalid(error.field, source, error.detail) from None


def _invalid(key: str | None, source: str, reason: str) -> ConfigError:
    return ConfigError(f"Invalid {key or 'setting'} in {source}: {reason}", field=key)


def _check_name(key: str, source: str) -> None:
    if key in FIELDS:
        return
    name = key.lower().replace("-", "_")
    if name == "download_limit":
        raise ConfigError(
            f"The cluster stores the speed limits of its nodes. Remove {key} from {source}, start the node, and run "
            "`ariacluster node set NODE --download-limit SPEED`.",
            field=key,
        )
    if name in SETTINGS.keys() - FIELDS.keys():
        assignment = f"{name}.HOST=N" if SETTINGS[name].kind == "limits" else f"{name}=VALUE"
        raise ConfigError(
            f"{name} is a setting of the cluster, not of one node. Remove it from {source}, start the node, and run "
            f"`ariacluster settings {assignment}`, or open Settings in the web app.",
            field=key,
        )
    similar = difflib.get_close_matches(key, FIELDS, n=1, cutoff=0.5)
    hint = f"Did you mean {similar[0]!r}?" if similar else f"Valid settings: {', '.join(FIELDS)}."
    raise ConfigError(f"Unknown setting {key!r} in {source}. {hint}", field=key)


def _capitalize(text: str) -> str:
    return text[0].upper() + text[1:]
