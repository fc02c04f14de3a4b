"""aria2's options: valid values, defaults, and the task fields, settings and node limits that represent them."""

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from ariacluster.domain.aria2_options import ALLOWED, DOWNLOAD_OPTIONS, PROCESS_OPTIONS, OptionValue, number, size
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_selection import SELECT_FILE, parse_ranges
from ariacluster.domain.member import Member
from ariacluster.domain.settings import settings_hash
from ariacluster.domain.task import Task, TaskSpec
from ariacluster.domain.task_validation import MAX_RAW_CHARS, shorten_trackers
from ariacluster.messages import to_text
from ariacluster_node.aria2_rpc.client_paths import ROOT, path_options, resolve
from ariacluster_node.aria2_rpc.errors import RpcError
from ariacluster_node.state.commands import Command, UpdateSettings
from ariacluster_node.state.replica import CHANGE_ATTEMPTS, Replica
from ariacluster_node.system.credential_detection import display_option, redact_url

REDACTED = "***"
"""Stands for secrets in answers. Clients that repeat a download send it back."""


def _ratio(text: str) -> str:
    """Return the number at the start of the text; 0 if there is none, like aria2."""
    found = re.match(r"\s*(-?[0-9]*\.?[0-9]+)", text)
    if found and float(found[1]) < 0:
        raise ValueError
    return found[1] if found else "0.0"


DOWNLOAD = DOWNLOAD_OPTIONS | dict.fromkeys(("seed-ratio", "seed-time"), OptionValue("a number", _ratio))
"""Options of a download."""

GLOBAL: dict[str, OptionValue] = {
    **{
        name: check
        for name, check in DOWNLOAD.items()
        if name not in ("checksum", "gid", "index-out", "out", "pause", "select-file")
    },
    "max-concurrent-downloads": number(1),
    "max-download-result": number(),
    "max-overall-download-limit": size(),
    "max-overall-upload-limit": size(),
}
"""Options that `changeGlobalOption` accepts."""

DEFAULTS: dict[str, str] = {
    "allow-overwrite": "false", "allow-piece-length-change": "false", "always-resume": "true", "async-dns": "true",
    "auto-file-renaming": "true", "bt-enable-hook-after-hash-check": "true", "bt-enable-lpd": "true",
    "bt-force-encryption": "false", "bt-hash-check-seed": "true", "bt-load-saved-metadata": "false",
    "bt-max-peers": "55", "bt-metadata-only": "false", "bt-min-crypto-level": "plain",
    "bt-remove-unselected-file": "false", "bt-request-peer-speed-limit": "51200", "bt-require-crypto": "false",
    "bt-save-metadata": "false", "bt-seed-unverified": "false", "bt-stop-timeout": "0",
    "bt-tracker-connect-timeout": "60", "bt-tracker-interval": "0", "bt-tracker-timeout": "60",
    "check-integrity": "false", "conditional-get": "false", "connect-timeout": "60",
    "content-disposition-default-utf8": "false", "continue": "true", "dir": ROOT, "dry-run": "false",
    "enable-http-keep-alive": "true", "enable-http-pipelining": "false", "enable-mmap": "false",
    "enable-peer-exchange": "true", "file-allocation": "none", "follow-metalink": "true", "follow-torrent": "true",
    "force-save": "false", "ftp-pasv": "true", "ftp-reuse-connection": "true", "ftp-type": "binary",
    "hash-check-only": "false", "http-accept-gzip": "false", "http-auth-challenge": "false", "http-no-cache": "false",
    "lowest-speed-limit": "0", "max-connection-per-server": "16", "max-download-limit": "0", "max-file-not-found": "0",
    "max-mmap-limit": "9223372036854775807", "max-resume-failure-tries": "0", "max-tries": "5", "max-upload-limit": "0",
    "metalink-enable-unique-protocol": "true", "metalink-preferred-protocol": "none", "min-split-size": "1048576",
    "no-file-allocation-limit": "5242880", "no-netrc": "true", "no-want-digest-header": "false",
    "parameterized-uri": "false", "pause-metadata": "false", "piece-length": "1048576", "proxy-method": "get",
    "realtime-chunk-checksum": "true", "remote-time": "false", "remove-control-file": "false", "retry-wait": "0",
    "reuse-uri": "true", "rpc-save-upload-metadata": "false", "save-not-found": "true", "seed-ratio": "1.0",
    "seed-time": "0", "split": "8", "stream-piece-selector": "default", "timeout": "60", "uri-selector": "feedback",
    "use-head": "false", "user-agent": "aria2/1.37.0",
}  # fmt: skip
"""Options of a download that sets none. Every node starts aria2c with these."""

GLOBAL_DEFAULTS = DEFAULTS | PROCESS_OPTIONS

MAX_STORED_CHARS = 8_192
"""Limit of all stored options together, so that they fit into one log entry."""

MAX_LIMIT = 2**50
"""Highest value of the `LIMITS`. aria2 accepts any number."""

LIMITS = {
    "max-concurrent-downloads": "max_downloads",
    "max-overall-download-limit": "speed_limit",
    "max-overall-upload-limit": "upload_limit",
}
"""Options that are cluster settings, with their names there."""


def normalized(options: Mapping[str, Any], known: Mapping[str, OptionValue]) -> dict[str, str]:
    """Return the options with their values as aria2 shows them. Like aria2, ignore unknown options and values that are not
    strings. `header` and `index-out` may be lists."""
    result: dict[str, str] = {}
    for name, value in options.items():
        check = known.get(name)
        if check is None:
            continue
        try:
            if len(str(value)) > MAX_RAW_CHARS:
                raise ValueError
            if isinstance(value, str):
                result[name] = check.normalize(value)
            elif isinstance(value, list) and name in ("header", "index-out"):
                result[name] = "\n".join(check.normalize(one) for one in value if isinstance(one, str))
        except ValueError:
            raise RpcError(f"We encountered a problem while processing the option '--{name}'.") from None
    return result


def task_fields(options: Mapping[str, str], *, is_document: bool) -> dict[str, Any]:
    """Return the fields of a `TaskCreate` or `TaskPatch` for these normalized options. Options that the cluster sets itself
    are skipped; those with their default value are None. `is_document`: the task is a torrent or Metalink, which contains
    its file names and checksums."""
    fields: dict[str, Any] = {}
    if "header" in options:
        fields["headers"] = [
            line for line in options["header"].split("\n") if REDACTED not in line and re.fullmatch(r"[^\s:]+:.*", line)
        ]
    if "checksum" in options and not is_document:
        fields["checksum"] = options["checksum"]
    fields["options"] = {
        name: shorten_trackers(name, value) or None
        for name, value in options.items()
        if name in ALLOWED and name != "header" and REDACTED not in value and _is_usable(name, value)
    }
    return fields


def _is_usable(name: str, value: str) -> bool:
    """Return False for a selection of files that runs backwards: aria2 accepts and ignores it."""
    if name == SELECT_FILE and value:
        try:
            parse_ranges(value)
        except InvalidInput:
            return False
    return True


def options_of(task: Task) -> dict[str, str]:
    """Return the task's own options as `getOption` shows them, with secrets redacted."""
    spec = task.spec
    options = {name: display_option(name, value) for name, value in spec.options.items()}
    options |= path_options(task)
    if spec.checksum is not None:
        options["checksum"] = spec.checksum
    if spec.headers:
        options["header"] = "".join(f"{display_option('header', header)}\n" for header in spec.headers)
    return options


def shown_urls(task: Task) -> list[str]:
    """Return the task's links as clients see them."""
    return [redact_url(url) for url in task.spec.urls]


def restore_secrets(options: Mapping[str, str], request: TaskSpec) -> dict[str, str]:
    """Return the options with redacted secrets replaced by those of `request`."""
    headers = {header.partition(":")[0].lower(): header for header in request.headers}
    restored = dict(options)
    for name, value in options.items():
        if name == "header":
            lines = value.split("\n")
            restored[name] = "\n".join(
                headers.get(line.partition(":")[0].lower(), line) if REDACTED in line else line for line in lines
            )
        elif REDACTED in value:
            restored[name] = request.options.get(name, value)
    return restored


def absolute_folder(folder: str) -> str:
    """Return a task's folder as shown to clients."""
    return f"{ROOT}/{folder}" if folder else ROOT


class GlobalOptions:
    """aria2's global options for the whole cluster: limits are the sum over all nodes."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    @property
    def stored(self) -> dict[str, str]:
        """The options that clients have set for all new downloads."""
        return self._replica.state.settings.rpc_options

    def show(self) -> dict[str, str]:
        """Return all options."""
        settings, nodes = self._replica.state.settings, self._nodes()
        if not nodes:  # this node has only just started
            return GLOBAL_DEFAULTS | settings.rpc_options
        downloads = [node.limits.download_limit for node in nodes]
        uploads = [node.limits.upload_limit for node in nodes]
        return (
            GLOBAL_DEFAULTS
            | settings.rpc_options
            | {
                "max-concurrent-downloads": str(
                    settings.max_downloads or sum(settings.slots_of(node) for node in nodes)
                ),
                "max-overall-download-limit": str(settings.speed_limit or (sum(downloads) if all(downloads) else 0)),
                "max-overall-upload-limit": str(settings.upload_limit or (sum(uploads) if all(uploads) else 0)),
            }
        )

    async def change(self, options: Mapping[str, str]) -> None:
        """Change normalized options. Passwords and headers are not stored: clients send them with each download."""
        for _ in range(CHANGE_ATTEMPTS):
            commands = self._commands(options)
            if not commands or not any(await self._replica.propose(commands)):
                return
        raise RpcError(to_text("refused.settings_changed"))

    def _commands(self, options: Mapping[str, str]) -> list[Command]:
        """Return the commands that are still needed."""
        commands: list[Command] = []
        settings = self._replica.state.settings
        known = {
            name: value for name, value in options.items() if name in DEFAULTS and display_option(name, value) == value
        }
        if "dir" in known:
            known["dir"] = resolve(known["dir"] or ROOT, self._replica.state).dir
        merged = {name: value for name, value in (settings.rpc_options | known).items() if value != DEFAULTS[name]}
        if sum(map(len, merged.values())) > MAX_STORED_CHARS:
            raise RpcError(f"The global options are too long (limit {MAX_STORED_CHARS:,} characters).")
        limits = {field: min(int(options[name]), MAX_LIMIT) for name, field in LIMITS.items() if name in options}
        changed = msgspec.structs.replace(settings, rpc_options=merged, **limits)
        if changed != settings:
            commands.append(UpdateSettings(changed, settings_hash(settings)))
        return commands

    def _nodes(self) -> list[Member]:
        return [member for member in self._replica.state.members.values() if not member.witness]
