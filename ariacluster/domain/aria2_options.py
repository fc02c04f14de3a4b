"""The options of aria2, their valid values (aria2 manual, "OPTIONS"), and those that a task may set."""

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from ariacluster.messages import message

MAX_NUMBER = 2**63 - 1

LAST_ERROR_CODE = 32
"""aria2 manual, "EXIT STATUS". Higher codes are those of the node."""

_UNITS = {"": 1, "K": 1024, "M": 1024**2}


class OptionValue(NamedTuple):
    """Checks the value of an option. `normalize` returns it as aria2 shows it and raises `ValueError` if aria2 refuses it.
    `expected` is a message that completes the sentence "Must be …"."""

    expected: str
    normalize: Callable[[str], str]


def number(minimum: int = 0, maximum: int = MAX_NUMBER) -> OptionValue:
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
    def normalize(text: str) -> str:
        found = re.fullmatch(r"([0-9]{1,19})([KM]?)", text.upper())
        count = int(found[1]) * _UNITS[found[2]] if found else -1
        if not minimum <= count <= maximum:
            raise ValueError
        return str(count)

    return OptionValue("expected.size_range" if minimum else "expected.size", normalize)


def choice(*choices: str) -> OptionValue:
    expected = message("expected.choice", others=", ".join(choices[:-1]), last=choices[-1])
    return OptionValue(expected, lambda text: choices[choices.index(text)])  # `index` raises `ValueError`


def pattern(expression: str, expected: str) -> OptionValue:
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


def is_proxy(text: str) -> bool:
    """Return whether the text is the address of a proxy."""
    try:
        return bool(PROXY.normalize(text))
    except ValueError:
        return False


FLAGS = (
    "allow-overwrite", "allow-piece-length-change", "always-resume", "async-dns", "auto-file-renaming",
    "bt-enable-hook-after-hash-check", "bt-enable-lpd", "bt-force-encryption", "bt-hash-check-seed",
    "bt-load-saved-metadata", "bt-metadata-only", "bt-remove-unselected-file", "bt-require-crypto", "bt-save-metadata",
    "bt-seed-unverified", "check-integrity", "conditional-get", "content-disposition-default-utf8", "continue",
    "dry-run", "enable-http-keep-alive", "enable-http-pipelining", "enable-mmap", "enable-peer-exchange", "force-save",
    "ftp-pasv", "ftp-reuse-connection", "hash-check-only", "http-accept-gzip", "http-auth-challenge", "http-no-cache",
    "metalink-enable-unique-protocol", "no-netrc", "no-want-digest-header", "parameterized-uri", "pause",
    "pause-metadata", "realtime-chunk-checksum", "remote-time", "remove-control-file", "reuse-uri",
    "rpc-save-upload-metadata", "save-not-found", "use-head",
)  # fmt: skip

TEXTS = (
    "all-proxy-passwd", "all-proxy-user", "bt-exclude-tracker", "bt-external-ip", "bt-tracker", "dir", "ftp-passwd",
    "ftp-proxy-passwd", "ftp-proxy-user", "ftp-user", "gid", "header", "http-passwd", "http-proxy-passwd",
    "http-proxy-user", "http-user", "https-proxy-passwd", "https-proxy-user", "metalink-base-uri", "metalink-language",
    "metalink-location", "metalink-os", "metalink-version", "no-proxy", "out", "referer", "user-agent",
)  # fmt: skip

KEEP_PAGE, TRUSTED_HOSTS = "keep-page", "trusted-hosts"
"""Options of the node that aria2 doesn't have: keep a file that looks like an error page, and further hosts that get the
task's login."""

DOWNLOAD_OPTIONS: dict[str, OptionValue] = {
    KEEP_PAGE: FLAG,
    TRUSTED_HOSTS: pattern(r"((\[[0-9a-fA-F:.]+\]|[A-Za-z0-9.-]+)(:[0-9]{1,5})?(, ?|$))*", "expected.hosts"),
    **dict.fromkeys(FLAGS, FLAG),
    **dict.fromkeys(TEXTS, TEXT),
    **dict.fromkeys(("all-proxy", "ftp-proxy", "http-proxy", "https-proxy"), PROXY),
    "bt-max-peers": number(),
    "bt-min-crypto-level": choice("plain", "arc4"),
    "bt-prioritize-piece": pattern(
        r"|(head|tail)(=\d+[KMkm]?)?(, *(head|tail)(=\d+[KMkm]?)?)*", "expected.head_or_tail"
    ),
    "bt-request-peer-speed-limit": size(),
    "bt-stop-timeout": number(),
    "bt-tracker-connect-timeout": SECONDS,
    "bt-tracker-interval": number(),
    "bt-tracker-timeout": SECONDS,
    "checksum": DIGEST,
    "connect-timeout": SECONDS,
    "file-allocation": choice("none", "prealloc", "trunc", "falloc"),
    "follow-metalink": choice("true", "mem", "false"),
    "follow-torrent": choice("true", "mem", "false"),
    "ftp-type": choice("binary", "ascii"),
    "index-out": pattern("[0-9]+=.*", "NUMBER=PATH"),
    "lowest-speed-limit": size(),
    "max-connection-per-server": number(1, 16),
    "max-download-limit": size(),
    "max-file-not-found": number(),
    "max-mmap-limit": size(),
    "max-resume-failure-tries": number(),
    "max-tries": number(),
    "max-upload-limit": size(),
    "metalink-preferred-protocol": choice("http", "https", "ftp", "none"),
    "min-split-size": size(1024**2, 1024**3),
    "no-file-allocation-limit": size(),
    "piece-length": size(1024**2, 1024**3),
    "proxy-method": choice("get", "tunnel"),
    "retry-wait": number(0, 600),
    "seed-ratio": DECIMAL,
    "seed-time": DECIMAL,
    "select-file": pattern("|[1-9][0-9]*(-[1-9][0-9]*)?(, *[1-9][0-9]*(-[1-9][0-9]*)?)*", "expected.files"),
    "split": number(1),
    "ssh-host-key-md": DIGEST,
    "stream-piece-selector": choice("default", "inorder", "random", "geom"),
    "timeout": SECONDS,
    "uri-selector": choice("inorder", "feedback", "adaptive"),
}
"""Options of a download."""

PROCESS_OPTIONS: dict[str, str] = {
    "auto-save-interval": "1", "bt-detach-seed-only": "false", "bt-max-open-files": "100", "check-certificate": "true",
    "console-log-level": "notice", "daemon": "false", "deferred-input": "false", "dht-listen-port": "6881-6999",
    "dht-message-timeout": "10", "disable-ipv6": "false", "disk-cache": "16777216", "download-result": "default",
    "dscp": "0", "enable-color": "true", "enable-dht": "true", "enable-dht6": "false", "enable-rpc": "true",
    "event-poll": "epoll", "help": "#basic", "human-readable": "true", "keep-unfinished-download-result": "true",
    "listen-port": "6881-6999", "log-level": "debug", "max-concurrent-downloads": "5", "max-download-result": "1000",
    "max-overall-download-limit": "0", "max-overall-upload-limit": "0", "min-tls-version": "TLSv1.2", "no-conf": "true",
    "optimize-concurrent-downloads": "false", "peer-agent": "aria2/1.37.0", "peer-id-prefix": "A2-1-37-0-",
    "quiet": "true", "rlimit-nofile": "1024", "rpc-allow-origin-all": "false", "rpc-listen-all": "true",
    "rpc-listen-port": "6800", "rpc-max-request-size": "2097152", "rpc-secure": "false", "save-session-interval": "0",
    "server-stat-timeout": "86400", "show-console-readout": "true", "show-files": "false",
    "socket-recv-buffer-size": "0", "stderr": "false", "stop": "0", "summary-interval": "60",
    "truncate-console-readout": "true",
}  # fmt: skip
"""Options of aria2c as a whole, with their usual values."""


ALLOWED = frozenset(
    {
        # connections and speed
        "connect-timeout", "lowest-speed-limit", "max-connection-per-server", "max-download-limit", "max-file-not-found",
        "max-tries", "max-upload-limit", "min-split-size", "retry-wait", "reuse-uri", "split", "stream-piece-selector",
        "timeout", "uri-selector",
        # HTTP and FTP
        "conditional-get", "content-disposition-default-utf8", "enable-http-keep-alive",
        "enable-http-pipelining", "ftp-passwd", "ftp-pasv", "ftp-reuse-connection", "ftp-type", "ftp-user", "header",
        "http-accept-gzip", "http-auth-challenge", "http-no-cache", "http-passwd", "http-user", "no-want-digest-header",
        "referer", "remote-time", "ssh-host-key-md", "use-head", "user-agent", KEEP_PAGE, TRUSTED_HOSTS,
        # proxies
        "all-proxy", "all-proxy-passwd", "all-proxy-user", "ftp-proxy", "ftp-proxy-passwd", "ftp-proxy-user",
        "http-proxy", "http-proxy-passwd", "http-proxy-user", "https-proxy", "https-proxy-passwd", "https-proxy-user",
        "no-proxy", "proxy-method",
        # BitTorrent and Metalink
        "bt-enable-lpd", "bt-exclude-tracker", "bt-external-ip", "bt-force-encryption", "bt-hash-check-seed",
        "bt-max-peers", "bt-min-crypto-level", "bt-prioritize-piece", "bt-remove-unselected-file",
        "bt-request-peer-speed-limit", "bt-require-crypto", "bt-stop-timeout", "bt-tracker",
        "bt-tracker-connect-timeout", "bt-tracker-interval", "bt-tracker-timeout", "enable-peer-exchange",
        "metalink-enable-unique-protocol", "metalink-language", "metalink-location", "metalink-os",
        "metalink-preferred-protocol", "metalink-version", "seed-ratio", "seed-time", "select-file",
        "allow-overwrite", "auto-file-renaming", "continue", "index-out", "pause-metadata",
        "bt-metadata-only", "bt-save-metadata", "follow-torrent", "follow-metalink", "dry-run",
        # integrity
        "check-integrity", "realtime-chunk-checksum",
    }
)  # fmt: skip

_NODE_WIDE = "option_refused.node_wide"
_LOCAL_FILE = "option_refused.local_file"
_PROGRAM = "option_refused.program"
_MANAGED = "option_refused.managed"

REFUSED: dict[str, str] = {
    "checksum": "option_refused.checksum",
    "gid": "option_refused.gid",
    "pause": "option_refused.pause",
    "allow-piece-length-change": _MANAGED,
    "always-resume": _MANAGED,
    "file-allocation": _MANAGED,
    "piece-length": _MANAGED,
    "check-certificate": "option_refused.certificate",
    "ca-certificate": _LOCAL_FILE,
    "certificate": _LOCAL_FILE,
    "conf-path": _LOCAL_FILE,
    "input-file": _LOCAL_FILE,
    "load-cookies": "option_refused.cookies",
    "log": _LOCAL_FILE,
    "netrc-path": _LOCAL_FILE,
    "private-key": _LOCAL_FILE,
    "save-cookies": _LOCAL_FILE,
    "save-session": _LOCAL_FILE,
    "server-stat-if": _LOCAL_FILE,
    "server-stat-of": _LOCAL_FILE,
    "enable-rpc": _NODE_WIDE,
    "interface": _NODE_WIDE,
    "max-concurrent-downloads": _NODE_WIDE,
    "max-overall-download-limit": _NODE_WIDE,
    "max-overall-upload-limit": _NODE_WIDE,
    "on-bt-download-complete": _PROGRAM,
    "on-download-complete": _PROGRAM,
    "on-download-error": _PROGRAM,
    "on-download-pause": _PROGRAM,
    "on-download-start": _PROGRAM,
    "on-download-stop": _PROGRAM,
    "rpc-listen-port": _NODE_WIDE,
    "rpc-save-upload-metadata": _NODE_WIDE,
    "rpc-secret": _NODE_WIDE,
}
"""Options that users often try, each with the reason for the error message."""


def keeping_page(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options with which a task accepts a response that looks like an error page."""
    return {**options, KEEP_PAGE: "true"}


def may_seed(options: Mapping[str, str]) -> bool:
    """Return whether a torrent with these options may still upload when it is completed."""
    return "seed-time" in options or "seed-ratio" in options
