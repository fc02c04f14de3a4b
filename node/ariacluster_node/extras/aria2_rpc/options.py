"""Translate between the options of an aria2 client and the fields of a task.

Clients send back what they are shown: AriaNg retries a download with its links and all of `getOption`. So the placeholder for
a secret names its task, and a copy of all options gives the same task again.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from ariacluster.credential_detection import display_option, public_options, redact_link, restore_headers
from ariacluster.domain.aria2_options import DECIMAL, DOWNLOAD, OPTIONS
from ariacluster.domain.documents.file_selection import METALINK_FILTERS, SELECT_FILE, parse_ranges
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import MAX_RAW_CHARS, is_header, shorten_trackers
from ariacluster.messages import to_text
from ariacluster_node.extras.aria2_rpc.client_paths import path_options
from ariacluster_node.extras.aria2_rpc.errors import RpcError

REDACTED = "***"

_PLACEHOLDER = re.compile(r"\*\*\*([0-9a-f]{16})")
"""Matches what clients see instead of a secret: `***` and the id of the task that has the secret."""

_DEFAULTS = {name: option.default for name, option in OPTIONS.items() if option.default and option.scope is DOWNLOAD}

_EXPLICIT = frozenset({"max-tries", "seed-ratio", "seed-time"})
"""Options that are stored even with their default value, because setting them has an effect of its own."""

_CONTROL = re.compile(r"[\0-\x1f\x7f\ud800-\udfff]+")


# -- what clients send ------------------------------------------------------------------------------------------


def normalized(options: Mapping[str, Any]) -> dict[str, str]:
    """Check a client's options, and return their values as aria2 would show them.

    Like aria2, this ignores unknown names. Raises `RpcError` for an invalid value, or one that the cluster refuses.
    """
    result: dict[str, str] = {}
    for name, value in options.items():
        if (option := OPTIONS.get(name)) is None or value is None:
            continue
        problem = f"We encountered a problem while processing the option '--{name}'."
        try:
            result[name] = _clean(name, value)
        except ValueError:
            raise RpcError(problem) from None
        if option.refuses(result[name]):
            raise RpcError(f"{problem} The cluster refuses it: {to_text(option.reason)}")
    return result


def _clean(name: str, value: Any) -> str:
    """Return the value of one option as normalized text. Raises `ValueError` if it is invalid."""
    if len(str(value)) > MAX_RAW_CHARS:
        raise ValueError
    text = "\n".join(map(_to_text, value if isinstance(value, list) else [value]))
    lines = [line for raw in re.split(r"[\r\n]+", text) if (line := _CONTROL.sub(" ", raw).strip())]
    check = OPTIONS[name].value
    if name == "header":
        fields = (line.split(":", 1) for line in lines if ":" in line)
        return "\n".join(filter(is_header, (f"{key.strip()}: {rest.strip()}" for key, rest in fields)))
    if name == "index-out":
        return "\n".join(map(check.normalize, lines))
    if name in ("bt-tracker", "bt-exclude-tracker"):
        return ",".join(",".join(lines).replace(",", " ").split())
    if name in ("dir", "out") or name.endswith("-passwd"):  # Spaces are part of a path or password.
        return text
    text = ("," if isinstance(value, list) else " ").join(lines)
    if check is DECIMAL and text:  # Like aria2, read the number at the start, or else 0.
        found = re.match(r"-?[0-9]{0,20}\.?[0-9]{1,20}", text)
        text = found[0] if found else "0.0"
    if name == SELECT_FILE and check.normalize(text):
        try:
            parse_ranges(text)
        except InvalidInput:  # aria2 accepts and ignores a range that runs backwards, such as `5-2`.
            return ""
    return text and check.normalize(text)


def _to_text(value: Any) -> str:
    """Convert a JSON string, number or boolean to the text of an option. Raises `ValueError` for other values.

    aria2 itself silently drops a value that is not a string. It is accepted here, because the client wants it applied.
    """
    if not isinstance(value, str | int | float):
        raise ValueError
    return value if isinstance(value, str) else str(value).lower().removesuffix(".0")


def is_copy(options: Mapping[str, str]) -> bool:
    """Return whether a client sends back the whole set of options that it was shown, as AriaNg does for a retry.

    That is assumed if it sends more than half of all options, because nobody chooses that many by hand.
    """
    return 2 * len(options.keys() & _DEFAULTS.keys()) > len(_DEFAULTS)


def to_changes(options: Mapping[str, str]) -> dict[str, str | None]:
    """Convert normalized options to changes of a task: None unsets an option that is empty or has its default value."""
    explicit = _EXPLICIT
    if copied := is_copy(options):
        seeding = frozenset({"seed-ratio", "seed-time"})
        explicit = frozenset() if all(options.get(name) == _DEFAULTS[name] for name in seeding) else seeding
    changes = {
        name: None if not value or (value == OPTIONS[name].default and name not in explicit) else value
        for name, value in options.items()
        if value != REDACTED
    }
    if trackers := changes.get("bt-tracker"):
        changes["bt-tracker"] = shorten_trackers(trackers)
    if copied:
        # An empty proxy that was copied from a task means "don't use the node's proxy", so it is kept. In other requests,
        # it is only an empty field of a form.
        changes |= {name: "" for name, value in options.items() if name.endswith("-proxy") and not value}
    return changes


def task_fields(changes: Mapping[str, str | None], *, has_checksums: bool) -> dict[str, Any]:
    """Convert changes of options to the fields of a `TaskCreate` or `TaskPatch`, except `dir` and `out`.

    `has_checksums` says that a torrent or Metalink has the checksums, so that the option `checksum` is ignored.
    """
    options = {name: value for name, value in changes.items() if not OPTIONS[name].reason}
    fields: dict[str, Any] = {"options": options}
    if "header" in options:
        fields["headers"] = header_lines(options.pop("header"))
    if "checksum" in changes and not has_checksums:
        fields["checksum"] = changes["checksum"]
    return fields


def patch_fields(options: Mapping[str, str], task: Task, *, has_checksums: bool) -> dict[str, Any]:
    """Convert the options of `changeOption` to the fields of a `TaskPatch`. Redacted secrets keep their stored values."""
    shown, spec = _shown_options(task), task.spec
    # Each file of a client's Metalink is a task of its own, which the client sees as file 1. If the client could change the
    # selection, the task would fetch a different file of the Metalink.
    is_part = spec.from_rpc and spec.document and not task.torrent and shown.get(SELECT_FILE, "").isdecimal()
    fixed = (SELECT_FILE, *METALINK_FILTERS) if is_part else ()
    changes = {
        name: value and value.replace(REDACTED + task.id, REDACTED)
        for name, value in to_changes(options).items()
        if options[name] != shown.get(name) and name not in fixed
    }
    for name, value in changes.items():
        if value and _PLACEHOLDER.search(value if name == "header" else options[name]):
            raise _unknown_secret(name)
    fields = task_fields(changes, has_checksums=has_checksums)
    if "headers" in fields:
        fields["options"]["header"] = None  # The option's lines have moved to the field `headers`.
    return fields


def header_lines(value: str | None) -> list[str]:
    """Split the value of the option `header` into one `Name: value` per header."""
    return value.split("\n") if value else []


# -- what clients see -------------------------------------------------------------------------------------------


def options_of(task: Task) -> dict[str, str]:
    """Return the answer to `getOption`."""
    return with_defaults(_shown_options(task)) | path_options(task)


def with_defaults(options: Mapping[str, str]) -> dict[str, str]:
    """Add aria2's defaults to these options, in the form in which `getOption` shows them."""
    shown = {**_DEFAULTS, **options}
    if "seed-ratio" in options and "seed-time" not in options:
        del shown["seed-time"]
    return shown | {name: f"{shown[name]}\n" for name in ("header", "index-out") if name in shown}


def shown_urls(task: Task) -> list[str]:
    """Return the task's links with placeholders instead of their passwords and tokens."""
    return [_with_id(redact_link(url, task.torrent), url, task) for url in task.spec.urls]


def _shown_options(task: Task) -> dict[str, str]:
    return {name: _with_id(display_option(name, value), value, task) for name, value in _options_in(task.spec).items()}


def _with_id(redacted: str, text: str, task: Task) -> str:
    """Add the task's id to each `***` that `redacted` has in place of a secret of `text`."""
    return text if redacted == text else redacted.replace(REDACTED, REDACTED + task.id)


def _options_in(spec: TaskSpec) -> dict[str, str]:
    fields = {
        "checksum": spec.checksum,
        "header": "\n".join((*header_lines(spec.options.get("header")), *spec.headers)),
    }
    return spec.options | {name: value for name, value in fields.items() if value}


# -- retrying ---------------------------------------------------------------------------------------------------


def repeated_id(urls: Sequence[str], options: Mapping[str, str]) -> str | None:
    """Return the task id in the first placeholder for a secret among these links and options, or None."""
    return next((found[1] for text in (*urls, *options.values()) if (found := _PLACEHOLDER.search(text))), None)


def restore_secrets(
    urls: Sequence[str], options: Mapping[str, str], task: Task, request: TaskSpec
) -> tuple[list[str], dict[str, str]]:
    """Replace the placeholders in links and options with the secrets of `task`, whose decrypted spec is `request`.

    Raises `RpcError` if a secret would go to another link than before. Changes of the proxy are checked later, on submission.
    """
    own = REDACTED + task.id
    originals: dict[str, list[str]] = {}  # Several mirrors may look the same once their secrets are hidden.
    for url in request.urls:
        originals.setdefault(redact_link(url, task.torrent), []).append(url)
    links = list(dict.fromkeys(link for url in urls for link in originals.get(url.replace(own, REDACTED), [url])))
    if repeated_id(links, {}):
        raise _unknown_secret("the link")
    known = _options_in(request)
    if not links or not set(links) <= set(request.urls):
        known = public_options(known)
    restored = dict(options)
    for name, value in options.items():
        plain = value.replace(own, REDACTED)
        if name == "header":
            lines = header_lines(plain)
            found = zip(header_lines(value), lines, restore_headers(lines, header_lines(known.get(name))), strict=True)
            restored[name] = "\n".join(sent if original == line else original for sent, line, original in found)
        elif name in known and plain == display_option(name, known[name]).strip():
            restored[name] = known[name]
        if _PLACEHOLDER.search(restored[name]):
            raise _unknown_secret(name)
    return links, restored


def _unknown_secret(name: str) -> RpcError:
    return RpcError(f"The hidden part of {name} is only valid unchanged, for its own download. Enter it again.")
