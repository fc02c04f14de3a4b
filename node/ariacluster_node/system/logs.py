"""Logging to standard error: one event per line, as key=value or JSON, for this program and its libraries.

Levels: error = the node can't do its job until somebody acts. warning = something is wrong, but the node copes.
info = decisions and their results. debug = details.
"""

import logging
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Literal

import structlog
from structlog.tracebacks import ExceptionDictTransformer
from structlog.typing import EventDict, Processor, WrappedLogger

from ariacluster.credential_detection import redact_message
from ariacluster.messages import to_text

QUIET = ("aiohttp.access", "zeroconf", "asyncio", "pysyncobj")
"""Libraries of which only warnings and errors are logged."""

HIDDEN = "***"

_LOGIN = re.compile(r"(://)[^/\s@\"'\\]+(?=@)")
"""Matches the user name and password in a URL."""
_HEADER = re.compile(
    r"(\b(?:proxy-)?(?:authorization|cookie|set-cookie)\b[\"']?\s*[:=]\s*[\"']?)[^\"'\\\r\n]+", re.IGNORECASE
)
"""Matches an HTTP header with credentials, which a message of a server, a library or aria2 may contain."""

_fields: dict[str, str] = {}

_node_names: list[Callable[[str], str]] = []


def bind(**ids: str) -> None:
    """Add these fields to every line, from all threads. `structlog.contextvars` would reach only tasks started later."""
    _fields.update(ids)


def name_nodes(name_of: Callable[[str], str]) -> None:
    """Log the name of a node beside its id. `name_of` returns the name for an id, or the id if it is unknown."""
    _node_names[:] = [name_of]


def configure(level: str, form: Literal["text", "json", "terminal"]) -> None:
    """Set up logging. Call this once, before anything is logged.

    `form` is `text` for key=value pairs, `json` for one object per line, or `terminal` for short lines that people read.
    """
    _fields.clear()
    _node_names.clear()
    add_fields: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _add_node_names,
        _add_bound_fields,
    ]
    if form == "terminal":
        add_fields[2:] = [structlog.processors.TimeStamper(fmt="%H:%M:%S", utc=False)]
    render = [_spell_out_reason, *_renderers(form)]
    structlog.configure(
        processors=[*add_fields, *render, _hide_secrets],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=_StderrLogger,
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=add_fields,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *render, _hide_secrets],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    for name in QUIET:
        logging.getLogger(name).setLevel(max(logging.WARNING, root.level))
    logging.getLogger("zeroconf").addFilter(_omit_network_traceback)


def log_secret(event: str, **fields: str) -> None:
    """Log a secret that is meant for the log's reader, at the level `info`. In any other line, it would be hidden."""
    processors = [processor for processor in structlog.get_config()["processors"] if processor is not _hide_secrets]
    structlog.wrap_logger(None, processors).info(event, **fields)


def _omit_network_traceback(record: logging.LogRecord) -> bool:
    """Remove the traceback of a network error from zeroconf's log record, so that it doesn't look like a crash.

    A failed send is normal for a machine that wakes up before its network does.
    """
    if record.exc_info and isinstance(record.exc_info[1], OSError):
        record.exc_info = None
    return True


def _renderers(form: Literal["text", "json", "terminal"]) -> list[Processor]:
    if form == "json":
        # Local variables may contain keys and headers.
        tracebacks = structlog.processors.ExceptionRenderer(ExceptionDictTransformer(show_locals=False))
        return [tracebacks, structlog.processors.JSONRenderer()]
    logfmt = structlog.processors.LogfmtRenderer(key_order=["timestamp", "level", "event"], bool_as_flag=False)
    return [structlog.processors.format_exc_info, _render_for_terminal if form == "terminal" else logfmt]


class _StderrLogger:
    """Writes log lines to standard error, at a third of the cost of the `logging` module."""

    def __init__(self, *_name: str) -> None:
        self._stream = sys.stderr

    def write(self, line: str) -> None:
        """Write a line, or drop it if that fails: a full disk or a closed pipe must not stop the node."""
        with suppress(OSError, ValueError):
            self._stream.write(f"{line}\n")
            self._stream.flush()

    debug = info = warning = error = critical = write


def _render_for_terminal(_logger: WrappedLogger, _method: str, event: EventDict) -> str:
    head = f"{event.pop('timestamp')}  {event.pop('level').capitalize()}: {event.pop('event')}"
    sentences = [str(event.pop(key)) for key in ("reason", "advice", "exception") if key in event]
    details = ", ".join(f"{key}: {value}" for key, value in event.items())
    line = " ".join([f"{head} ({details})." if details else f"{head}.", *sentences])
    return printable(line)


def printable(text: str) -> str:
    """Replace control characters, which a terminal would execute. Line breaks stay."""
    return "".join(char if char.isprintable() or char == "\n" else "?" for char in text)


def _add_node_names(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    for name_of in _node_names:
        for key in ("node", "peer"):
            node_id = event.get(key)
            if isinstance(node_id, str) and (name := name_of(node_id)) != node_id:
                event[key], event[f"{key}_id"] = name, node_id
    return event


def _spell_out_reason(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Turn the `reason` of a log event into a sentence if it is the code of a message."""
    if isinstance(reason := event.get("reason"), str):
        event["reason"] = to_text(reason)
    return event


def _add_bound_fields(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    for key, value in _fields.items():
        event.setdefault(key, value)
    return event


def _hide_secrets(_logger: WrappedLogger, _method: str, line: EventDict | str) -> str:
    text = redact_message(str(line))
    if "@" in text:
        text = _LOGIN.sub(rf"\g<1>{HIDDEN}", text)
    lower = text.lower()
    if "authorization" in lower or "cookie" in lower:
        text = _HEADER.sub(rf"\g<1>{HIDDEN}", text)
    return text
