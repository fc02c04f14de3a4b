"""Every option of aria2 1.37 (aria2 manual, "OPTIONS"): its valid values, and what the cluster does with it.

The REST API, input files, aria2's RPC and docs/reference/aria2-options.md are derived from `OPTIONS`. The functions at the
end decide what a change of options means for a download that runs or seeds.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from ariacluster.messages import message

MAX_NUMBER = 2**63 - 1

LAST_ERROR_CODE = 32
"""The highest error code of aria2 (aria2 manual, "EXIT STATUS"). Higher codes are those of the node."""

_UNITS = {"": 1, "K": 1024, "M": 1024**2}


class OptionValue(NamedTuple):
    """The rule for the valid values of an aria2 option."""

    expected: str
    """A message that completes the sentence "Must be …"."""
    normalize: Callable[[str], str]
    """Returns a value as aria2 shows it. Raises `ValueError` if aria2 would refuse the value."""


def number(minimum: int = 0, maximum: int = MAX_NUMBER) -> OptionValue:
    """Return the rule for a whole number in this range."""

    def normalize(text: str) -> str:
        if not re.fullmatch(r"[0-9]{1,19}", text) or not minimum <= int(text) <= maximum:
            raise ValueError
        return text

    expected = (
        message("expected.at_least", least=minimum)
        if maximum == MAX_NUMBER
        else message("expected.range", least=minimum, most=maximum)
    )
    return OptionValue(expected, normalize)


def size(minimum: int = 0, maximum: int = MAX_NUMBER) -> OptionValue:
    """Return the rule for a number of bytes in this range, which may end in `K` or `M`. `1K` is normalized to `1024`."""

    def normalize(text: str) -> str:
        found = re.fullmatch(r"([0-9]{1,19})([KM]?)", text.upper())
        count = int(found[1]) * _UNITS[found[2]] if found else -1
        if not minimum <= count <= maximum:
            raise ValueError
        return str(count)

    return OptionValue("expected.size_range" if minimum else "expected.size", normalize)


def choice(*choices: str) -> OptionValue:
    """Return the rule for a value that must be one of these words."""
    expected = message("expected.choice", others=", ".join(choices[:-1]), last=choices[-1])
    # `index` raises the `ValueError` that marks any other text as invalid.
    return OptionValue(expected, lambda text: choices[choices.index(text)])


def pattern(expression: str, expected: str) -> OptionValue:
    """Return the rule for a value that must match a regular expression. `expected` describes it in an error."""

    def normalize(text: str) -> str:
        if not re.fullmatch(expression, text, re.DOTALL):
            raise ValueError
        return text

    return OptionValue(expected, normalize)


FLAG = OptionValue("expected.flag", lambda text: choice("true", "false").normalize(text or "true"))
TEXT = pattern(".*", "text")
DECIMAL = pattern(r"[0-9]+(\.[0-9]*)?|\.[0-9]+", "expected.decimal")
DIGEST = pattern(
    "(?i)(md5=[0-9a-f]{32}|sha-1=[0-9a-f]{40}|sha-224=[0-9a-f]{56}|sha-256=[0-9a-f]{64}"
    "|sha-384=[0-9a-f]{96}|sha-512=[0-9a-f]{128})",
    "expected.digest",
)
PROXY = pattern(
    r"|((https?|ftp|socks(4a?|5h?)?)://)?([^/]*@)?(\[[0-9a-fA-F:.]+\]|[^/:@\[\]]+)(:[0-9]{1,5})?/?",
    "expected.proxy",
)
SECONDS = number(1, 600)
HOSTS = pattern(r"((\[[0-9a-fA-F:.]+\]|[A-Za-z0-9.-]+)(:[0-9]{1,5})?(, ?|$))*", "expected.hosts")
PIECES = pattern(r"|(head|tail)(=\d+[KMkm]?)?(, *(head|tail)(=\d+[KMkm]?)?)*", "expected.head_or_tail")
INDEXED_PATH = pattern("[0-9]+=.*", "NUMBER=PATH")
FILE_NUMBERS = pattern("|[1-9][0-9]*(-[1-9][0-9]*)?(, *[1-9][0-9]*(-[1-9][0-9]*)?)*", "expected.files")


def is_proxy(text: str) -> bool:
    """Return whether the text is the address of a proxy."""
    try:
        return bool(PROXY.normalize(text))
    except ValueError:
        return False


class Handling(Enum):
    """How the cluster treats an aria2 option.

    An option that changes what is fetched, by which route, or where it ends up must not be `IGNORED`.
    """

    ARIA2 = auto()
    """The option is passed on to aria2c."""
    NODE = auto()
    """The node implements the option itself, and aria2c doesn't get it."""
    IGNORED = auto()
    """The option has no effect."""
    REFUSED = auto()
    """A download that sets the option is refused."""


class OptionScope(Enum):
    """The downloads to which an aria2 option can apply."""

    DOWNLOAD = auto()
    """The option can be set for one download, or as the default for all that are added afterwards."""
    SINGLE = auto()
    """The option can be set only for one download, like `out`."""
    GLOBAL = auto()
    """The option applies to all downloads together, like `max-overall-download-limit`."""
    PROCESS = auto()
    """The option configures the aria2c process itself."""


ARIA2, NODE, IGNORED, REFUSED = Handling
DOWNLOAD, SINGLE, GLOBAL, PROCESS = OptionScope


class Option(NamedTuple):
    """One option of aria2: its valid values, and how the cluster treats it."""

    handling: Handling
    value: OptionValue
    default: str = ""
    """The value in effect unless the option is set; empty if there is none."""
    scope: OptionScope = DOWNLOAD
    reason: str = ""
    """A message that says why the `options` of a task can't have this option; empty if they can."""

    def refuses(self, value: str) -> bool:
        """Return whether a download that sets the option to this value must be refused, rather than run without the option."""
        return self.handling is REFUSED and value not in ("", self.default)


KEEP_PAGE = "keep-page"
"""The option to keep a file that looks like an error page. The node adds it to those of aria2."""

CHECK_INTEGRITY = "check-integrity"
"""The option with which a torrent uses the files at its destination, if they match its pieces."""

TRUSTED_HOSTS = "trusted-hosts"
"""The option that lists further hosts that get the task's login. The node adds it to those of aria2."""

_NODE_WIDE = "option_refused.node_wide"
_LOCAL_FILE = "option_refused.local_file"
_PROGRAM = "option_refused.program"
_MANAGED = "option_refused.managed"

OPTIONS: dict[str, Option] = {
    # Fields of a task
    "dir": Option(NODE, TEXT, "/downloads", reason="option_refused.field"),
    "out": Option(NODE, TEXT, scope=SINGLE, reason="option_refused.field"),
    "checksum": Option(NODE, DIGEST, scope=SINGLE, reason="option_refused.checksum"),
    "gid": Option(NODE, TEXT, scope=SINGLE, reason="option_refused.gid"),
    "pause": Option(NODE, FLAG, "false", scope=SINGLE, reason="option_refused.pause"),
    # Files and their names
    "allow-overwrite": Option(NODE, FLAG, "false"),
    "auto-file-renaming": Option(NODE, FLAG, "true"),
    "dry-run": Option(ARIA2, FLAG, "false"),
    "parameterized-uri": Option(NODE, FLAG, "false"),
    "index-out": Option(NODE, INDEXED_PATH, scope=SINGLE),
    "select-file": Option(ARIA2, FILE_NUMBERS, scope=SINGLE),
    CHECK_INTEGRITY: Option(ARIA2, FLAG, "false"),
    "realtime-chunk-checksum": Option(ARIA2, FLAG, "true"),
    "remote-time": Option(ARIA2, FLAG, "false"),
    # Requests. The gateway makes them, and decides which server gets a login.
    "connect-timeout": Option(NODE, SECONDS, "8"),
    "ftp-passwd": Option(NODE, TEXT),
    "ftp-user": Option(NODE, TEXT),
    "header": Option(NODE, TEXT),
    "http-accept-gzip": Option(NODE, FLAG, "false"),
    "http-no-cache": Option(NODE, FLAG, "false"),
    "http-passwd": Option(NODE, TEXT),
    "http-user": Option(NODE, TEXT),
    "no-want-digest-header": Option(NODE, FLAG, "false"),
    "referer": Option(NODE, TEXT),
    "user-agent": Option(NODE, TEXT, "aria2/1.37.0"),
    KEEP_PAGE: Option(NODE, FLAG),
    TRUSTED_HOSTS: Option(NODE, HOSTS, scope=SINGLE),
    "ftp-type": Option(ARIA2, choice("binary", "ascii"), "binary"),
    "ssh-host-key-md": Option(ARIA2, DIGEST),
    # Proxies
    "all-proxy": Option(NODE, PROXY),
    "all-proxy-passwd": Option(NODE, TEXT),
    "all-proxy-user": Option(NODE, TEXT),
    "ftp-proxy": Option(NODE, PROXY),
    "ftp-proxy-passwd": Option(NODE, TEXT),
    "ftp-proxy-user": Option(NODE, TEXT),
    "http-proxy": Option(NODE, PROXY),
    "http-proxy-passwd": Option(NODE, TEXT),
    "http-proxy-user": Option(NODE, TEXT),
    "https-proxy": Option(NODE, PROXY),
    "https-proxy-passwd": Option(NODE, TEXT),
    "https-proxy-user": Option(NODE, TEXT),
    "no-proxy": Option(NODE, TEXT),
    "proxy-method": Option(NODE, choice("get", "tunnel"), "get"),
    # Connections and speed
    "lowest-speed-limit": Option(ARIA2, size(), "0"),
    "max-connection-per-server": Option(ARIA2, number(1, 16), "16"),
    "max-download-limit": Option(ARIA2, size(), "0"),
    "max-file-not-found": Option(ARIA2, number(), "0"),
    "max-tries": Option(ARIA2, number(), "5"),
    "max-upload-limit": Option(ARIA2, size(), "0"),
    "min-split-size": Option(ARIA2, size(1024**2, 1024**3), "1048576"),
    "retry-wait": Option(ARIA2, number(0, 600), "0"),
    "reuse-uri": Option(ARIA2, FLAG, "true"),
    "split": Option(ARIA2, number(1), "8"),
    "stream-piece-selector": Option(ARIA2, choice("default", "inorder", "random", "geom"), "default"),
    "timeout": Option(ARIA2, SECONDS, "60"),
    "uri-selector": Option(ARIA2, choice("inorder", "feedback", "adaptive"), "feedback"),
    "max-concurrent-downloads": Option(NODE, number(1), "5", scope=GLOBAL, reason=_NODE_WIDE),
    "max-overall-download-limit": Option(NODE, size(), "0", scope=GLOBAL, reason=_NODE_WIDE),
    "max-overall-upload-limit": Option(NODE, size(), "0", scope=GLOBAL, reason=_NODE_WIDE),
    # Torrents and Metalinks
    "bt-metadata-only": Option(NODE, FLAG, "false"),
    "bt-save-metadata": Option(NODE, FLAG, "false"),
    "follow-metalink": Option(NODE, choice("true", "mem", "false"), "true"),
    "follow-torrent": Option(NODE, choice("true", "mem", "false"), "true"),
    "metalink-base-uri": Option(NODE, TEXT),
    "pause-metadata": Option(NODE, FLAG, "false"),
    "bt-enable-lpd": Option(ARIA2, FLAG, "true"),
    "bt-exclude-tracker": Option(ARIA2, TEXT),
    "bt-external-ip": Option(ARIA2, TEXT),
    "bt-force-encryption": Option(ARIA2, FLAG, "false"),
    "bt-hash-check-seed": Option(ARIA2, FLAG, "true"),
    "bt-max-peers": Option(ARIA2, number(), "55"),
    "bt-min-crypto-level": Option(ARIA2, choice("plain", "arc4"), "plain"),
    "bt-prioritize-piece": Option(ARIA2, PIECES),
    # Unselected files are never published.
    "bt-remove-unselected-file": Option(NODE, FLAG, "false"),
    "bt-request-peer-speed-limit": Option(ARIA2, size(), "51200"),
    "bt-require-crypto": Option(ARIA2, FLAG, "false"),
    "bt-stop-timeout": Option(ARIA2, number(), "0"),
    "bt-tracker": Option(ARIA2, TEXT),
    "bt-tracker-connect-timeout": Option(ARIA2, SECONDS, "60"),
    "bt-tracker-interval": Option(ARIA2, number(), "0"),
    "bt-tracker-timeout": Option(ARIA2, SECONDS, "60"),
    "enable-peer-exchange": Option(ARIA2, FLAG, "true"),
    "metalink-enable-unique-protocol": Option(ARIA2, FLAG, "true"),
    "metalink-language": Option(ARIA2, TEXT),
    "metalink-location": Option(ARIA2, TEXT),
    "metalink-os": Option(ARIA2, TEXT),
    "metalink-preferred-protocol": Option(ARIA2, choice("http", "https", "ftp", "none"), "none"),
    "metalink-version": Option(ARIA2, TEXT),
    "seed-ratio": Option(NODE, DECIMAL, "1.0"),
    "seed-time": Option(NODE, DECIMAL, "0"),
    # Tuning of the gateway's requests
    "content-disposition-default-utf8": Option(IGNORED, FLAG, "true"),
    "enable-http-keep-alive": Option(IGNORED, FLAG, "true"),
    "enable-http-pipelining": Option(IGNORED, FLAG, "false"),
    "http-auth-challenge": Option(IGNORED, FLAG, "false"),
    "use-head": Option(IGNORED, FLAG, "false"),
    # FTP is always passive, because a server can't connect back through the node's tunnel. Connections are never reused,
    # because aria2 would use one task's login for another task.
    "ftp-pasv": Option(IGNORED, FLAG, "true"),
    "ftp-reuse-connection": Option(IGNORED, FLAG, "false"),
    # Options that are refused, because they are unsafe or can't work in a cluster
    "conditional-get": Option(REFUSED, FLAG, "false", reason="option_refused.conditional"),
    "hash-check-only": Option(REFUSED, FLAG, "false", reason="option_refused.no_file"),
    "load-cookies": Option(REFUSED, TEXT, scope=PROCESS, reason="option_refused.cookies"),
    "certificate": Option(REFUSED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "metalink-file": Option(REFUSED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "private-key": Option(REFUSED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "torrent-file": Option(REFUSED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "async-dns-server": Option(REFUSED, TEXT, scope=PROCESS, reason="option_refused.network"),
    "bt-lpd-interface": Option(REFUSED, TEXT, scope=PROCESS, reason="option_refused.network"),
    "interface": Option(REFUSED, TEXT, scope=PROCESS, reason="option_refused.network"),
    "multiple-interface": Option(REFUSED, TEXT, scope=PROCESS, reason="option_refused.network"),
    # Tuning of aria2c's work in the staging folder
    "allow-piece-length-change": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "always-resume": Option(IGNORED, FLAG, "true", reason=_MANAGED),
    "bt-load-saved-metadata": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "bt-seed-unverified": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "continue": Option(IGNORED, FLAG, "true", reason=_MANAGED),
    "enable-mmap": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "file-allocation": Option(IGNORED, choice("none", "prealloc", "trunc", "falloc"), "none", reason=_MANAGED),
    "force-save": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "max-mmap-limit": Option(IGNORED, size(), "9223372036854775807", reason=_MANAGED),
    "max-resume-failure-tries": Option(IGNORED, number(), "0", reason=_MANAGED),
    "no-file-allocation-limit": Option(IGNORED, size(), "5242880", reason=_MANAGED),
    "piece-length": Option(IGNORED, size(1024**2, 1024**3), "1048576", reason=_MANAGED),
    "remove-control-file": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "rpc-save-upload-metadata": Option(IGNORED, FLAG, "false", reason=_MANAGED),
    "save-not-found": Option(IGNORED, FLAG, "true", reason=_MANAGED),
    # Options of the aria2c process. Its own RPC ignores most of these, too, so clients send them without noticing.
    "async-dns": Option(IGNORED, FLAG, "true", reason=_NODE_WIDE),
    "no-netrc": Option(IGNORED, FLAG, "true", reason=_LOCAL_FILE),
    "bt-enable-hook-after-hash-check": Option(IGNORED, FLAG, "true", reason=_PROGRAM),
    "check-certificate": Option(IGNORED, TEXT, "true", scope=PROCESS, reason="option_refused.certificate"),
    "on-bt-download-complete": Option(IGNORED, TEXT, scope=PROCESS, reason=_PROGRAM),
    "on-download-complete": Option(IGNORED, TEXT, scope=PROCESS, reason=_PROGRAM),
    "on-download-error": Option(IGNORED, TEXT, scope=PROCESS, reason=_PROGRAM),
    "on-download-pause": Option(IGNORED, TEXT, scope=PROCESS, reason=_PROGRAM),
    "on-download-start": Option(IGNORED, TEXT, scope=PROCESS, reason=_PROGRAM),
    "on-download-stop": Option(IGNORED, TEXT, scope=PROCESS, reason=_PROGRAM),
    "ca-certificate": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "conf-path": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "dht-file-path": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "dht-file-path6": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "input-file": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "log": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "netrc-path": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "rpc-certificate": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "rpc-private-key": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "save-cookies": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "save-session": Option(IGNORED, TEXT, "/dev/null", scope=PROCESS, reason=_LOCAL_FILE),
    "server-stat-if": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "server-stat-of": Option(IGNORED, TEXT, scope=PROCESS, reason=_LOCAL_FILE),
    "auto-save-interval": Option(IGNORED, TEXT, "1", scope=PROCESS, reason=_NODE_WIDE),
    "bt-detach-seed-only": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "bt-max-open-files": Option(IGNORED, TEXT, "100", scope=PROCESS, reason=_NODE_WIDE),
    "console-log-level": Option(IGNORED, TEXT, "notice", scope=PROCESS, reason=_NODE_WIDE),
    "daemon": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "deferred-input": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "dht-entry-point": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "dht-entry-point6": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "dht-listen-addr6": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "dht-listen-port": Option(IGNORED, TEXT, "6881-6999", scope=PROCESS, reason=_NODE_WIDE),
    "dht-message-timeout": Option(IGNORED, TEXT, "10", scope=PROCESS, reason=_NODE_WIDE),
    "disable-ipv6": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "disk-cache": Option(IGNORED, TEXT, "16777216", scope=PROCESS, reason=_NODE_WIDE),
    "download-result": Option(IGNORED, TEXT, "default", scope=PROCESS, reason=_NODE_WIDE),
    "dscp": Option(IGNORED, TEXT, "0", scope=PROCESS, reason=_NODE_WIDE),
    "enable-async-dns6": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "enable-color": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "enable-dht": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "enable-dht6": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "enable-rpc": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "event-poll": Option(IGNORED, TEXT, "epoll", scope=PROCESS, reason=_NODE_WIDE),
    "force-sequential": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "help": Option(IGNORED, TEXT, "#basic", scope=PROCESS, reason=_NODE_WIDE),
    "human-readable": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "keep-unfinished-download-result": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "listen-port": Option(IGNORED, TEXT, "6881-6999", scope=PROCESS, reason=_NODE_WIDE),
    "log-level": Option(IGNORED, TEXT, "debug", scope=PROCESS, reason=_NODE_WIDE),
    "max-download-result": Option(IGNORED, TEXT, "1000", scope=PROCESS, reason=_NODE_WIDE),
    "min-tls-version": Option(IGNORED, TEXT, "TLSv1.2", scope=PROCESS, reason=_NODE_WIDE),
    "no-conf": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "optimize-concurrent-downloads": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "peer-agent": Option(IGNORED, TEXT, "aria2/1.37.0", scope=PROCESS, reason=_NODE_WIDE),
    "peer-id-prefix": Option(IGNORED, TEXT, "A2-1-37-0-", scope=PROCESS, reason=_NODE_WIDE),
    "quiet": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "rlimit-nofile": Option(IGNORED, TEXT, "1024", scope=PROCESS, reason=_NODE_WIDE),
    "rpc-allow-origin-all": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "rpc-listen-all": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "rpc-listen-port": Option(IGNORED, TEXT, "6800", scope=PROCESS, reason=_NODE_WIDE),
    "rpc-max-request-size": Option(IGNORED, TEXT, "2097152", scope=PROCESS, reason=_NODE_WIDE),
    "rpc-passwd": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "rpc-secret": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "rpc-secure": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "rpc-user": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "save-session-interval": Option(IGNORED, TEXT, "0", scope=PROCESS, reason=_NODE_WIDE),
    "server-stat-timeout": Option(IGNORED, TEXT, "86400", scope=PROCESS, reason=_NODE_WIDE),
    "show-console-readout": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "show-files": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "socket-recv-buffer-size": Option(IGNORED, TEXT, "0", scope=PROCESS, reason=_NODE_WIDE),
    "stderr": Option(IGNORED, TEXT, "false", scope=PROCESS, reason=_NODE_WIDE),
    "stop": Option(IGNORED, TEXT, "0", scope=PROCESS, reason=_NODE_WIDE),
    "stop-with-process": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
    "summary-interval": Option(IGNORED, TEXT, "60", scope=PROCESS, reason=_NODE_WIDE),
    "truncate-console-readout": Option(IGNORED, TEXT, "true", scope=PROCESS, reason=_NODE_WIDE),
    "version": Option(IGNORED, TEXT, scope=PROCESS, reason=_NODE_WIDE),
}


def keeping_page(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options with which a task accepts a response that looks like an error page."""
    return {**options, KEEP_PAGE: "true"}


_LIVE = ("bt-max-peers", "bt-request-peer-speed-limit", "max-download-limit", "max-upload-limit")
"""The options that aria2 can change in a running download (aria2 manual, "aria2.changeOption")."""

_NO_RESTART = frozenset(
    {
        *_LIVE,
        # The node reads the following options from the task only when the download has ended or failed.
        "allow-overwrite", "auto-file-renaming", "max-file-not-found", "max-tries", "pause-metadata", "retry-wait",
        "seed-ratio", "seed-time",
        "bt-remove-unselected-file",  # This option changes nothing, because unselected files are never published.
        *(name for name, option in OPTIONS.items() if option.handling is IGNORED),
    }
)  # fmt: skip
"""The options that can change without a restart of the download."""

_DEFAULTS = {name: option.default for name, option in OPTIONS.items() if option.default}

_FILES = (
    "bt-metadata-only", "bt-save-metadata", "dry-run", "follow-metalink", "follow-torrent", "index-out", "select-file",
)  # fmt: skip
"""The options that decide which files a torrent produces, and under which names."""


def live_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return the values of all options that change while the download continues."""
    return {name: options.get(name, OPTIONS[name].default) for name in _LIVE}


def start_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options that only a restart can change. The result is the same for options that have the same effect."""
    values = {name: _normalized(name, value) for name, value in options.items() if name not in _NO_RESTART}
    return {name: value for name, value in values.items() if value != _DEFAULTS.get(name)}


def have_same_files(first: Mapping[str, str], second: Mapping[str, str]) -> bool:
    """Return whether a torrent produces the same files with both sets of options."""
    first, second = start_options(first), start_options(second)
    return all(first.get(name, "") == second.get(name, "") for name in _FILES)


def _normalized(name: str, value: str) -> str:
    """Return an option's value as aria2 shows it. An unknown option or invalid value stays as it is."""
    with suppress(KeyError, ValueError):
        return OPTIONS[name].value.normalize(value)
    return value
