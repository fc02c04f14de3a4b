"""Messages for users, as codes with values: `failure.not_found`, or `unavailable.draining {"node":"nas"}`.

Nodes store and send messages in this form, so that each program shows them in its user's language. The texts are in
`lang/en.json` and its translations. A string in any other form is plain text, and is shown as it is.

The texts can have these placeholders:

- `{name}` is a string, a number or a list of names.
- `{name:size}` is a size with its unit.
- `{name:state}` is the state of a task, or a list of states.
- `{name:text}` is another message, and `{name:clause}` is another message without its final period.
- `{name:clauses}` and `{name:phrases}` are lists of messages, separated by semicolons and by commas respectively.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import msgspec

FOLDER = Path(__file__).parent / "lang"

LANGUAGE_COOKIE = "ariacluster_language"
"""The name of the cookie with the language that the user has chosen on the web app's settings page."""

ENGLISH = "en"

Values = dict[str, Any]
"""The values for the placeholders of a message. In the API, a nested message is an object with `code` and `values`."""

_PLACEHOLDER = re.compile(r"\{(\w+)(?::(\w+))?\}")
_MESSAGE_KINDS = ("text", "clause", "clauses", "phrases")
"""The kinds of placeholders whose values are messages themselves."""
_MESSAGE = re.compile(r"([a-z_]+(?:\.[a-z0-9_]+)+)(?: (\{.*\}))?", re.DOTALL)
"""Matches a message. The groups are its code and, if it has any, its values as JSON."""


@cache
def texts(language: str = ENGLISH) -> dict[str, str]:
    """Return the texts of a language by code. `CODE.one` is used instead of `CODE` when the value `n` is 1."""
    return msgspec.json.decode((FOLDER / f"{language}.json").read_bytes(), type=dict[str, str])


@cache
def languages() -> tuple[str, ...]:
    """Return the codes of all languages that have a translation, such as `en`."""
    return tuple(sorted(path.stem for path in FOLDER.glob("*.json")))


def choose_language(chosen: str, accepted: str) -> str:
    """Return the language to use: `chosen` if it has a translation, else the best match in `accepted`.

    `accepted` is the value of an `Accept-Language` header. The fallback is English.
    """
    if chosen in languages():
        return chosen
    for language_range in sorted(accepted.lower().split(","), key=lambda part: -_quality(part)):
        tag, _, _ = language_range.partition(";q=")
        if (code := tag.strip().partition("-")[0]) in languages():
            return code
    return ENGLISH


def _quality(language_range: str) -> float:
    """Return the weight of one item of `Accept-Language`: 0.8 for `de;q=0.8`, and 1 if it has none."""
    _, _, text = language_range.partition(";q=")
    try:
        return float(text) if text else 1.0
    except ValueError:
        return 0.0


def message(code: str, /, **values: Any) -> str:
    """Encode a code and its values as one string, such as `unavailable.draining {"node":"nas"}`.

    Values are strings, numbers, and lists of strings; strings may be messages themselves. Anything else, such as a path or an
    exception, is converted to a string.
    """
    encodable = {name: _encodable(value) for name, value in values.items()}
    return f"{code} {msgspec.json.encode(encodable).decode()}" if values else code


def parse(text: str) -> tuple[str, dict[str, Any]] | None:
    """Return the code and values of a message, or None if the text is not a message that this version knows."""
    found = _MESSAGE.fullmatch(text)
    if found is None or found[1] not in texts():
        return None
    try:
        values = msgspec.json.decode(found[2] or "{}")
    except msgspec.MsgspecError, RecursionError:
        return None
    return found[1], values


def split(text: str) -> tuple[str, Values]:
    """Return the code and values of a message in the API's form, with nested messages as objects.

    Both are empty for plain text.
    """
    code, values = parse(text) or ("", {})
    for name, kind in _PLACEHOLDER.findall(texts().get(code, "")):
        if kind in _MESSAGE_KINDS and (value := values.get(name)):
            values[name] = list(map(_as_object, value)) if isinstance(value, list) else _as_object(value)
    return code, values


def message_or_text(code: str, values: Values, text: str) -> str:
    """Build a message from the API's code and values, or return the English `text` if the code is unknown.

    A newer node can send codes that this version doesn't know.
    """
    return message(code, **values) if code in texts() else text


def as_message(value: Any) -> str:
    """Return a nested message as a string, whether it is one already or has come from the API as an object."""
    match value:
        case {"code": str(code), "values": dict(values)}:
            return message(code, **values)
    return str(value)


def text_fields(name: str, text: str) -> dict[str, Any]:
    """Return the fields that a message has in the API: `NAME` in English, `NAME_code` and `NAME_values`."""
    code, values = split(text)
    return {name: to_text(text), f"{name}_code": code, f"{name}_values": values}


def to_text(text: str, language: str = ENGLISH) -> str:
    """Return a message as a sentence in the given language. Any other text is returned as it is."""
    parsed = parse(text)
    return fill(parsed[0], parsed[1], language) if parsed else text


def fill(code: str, values: Mapping[str, Any], language: str = ENGLISH) -> str:
    """Return the text of a code with each placeholder replaced by its value."""
    known = texts(language)
    singular = f"{code}.one"
    template = known[singular if values.get("n") == 1 and singular in known else code]

    def replace(found: re.Match[str]) -> str:
        return _show(values.get(found[1], "…"), found[2] or "", language)

    return _PLACEHOLDER.sub(replace, template)


def shorten(text: str, limit: int) -> str:
    """Cut plain text to `limit` characters. A message that is too long is reduced to its code, so that it stays valid."""
    if len(text) <= limit:
        return text
    found = _MESSAGE.fullmatch(text)
    return found[1] if found else text[:limit]


def _encodable(value: object) -> object:
    if isinstance(value, int | float | list | tuple | dict):
        return value
    return str(value).encode(errors="replace").decode()  # file names and URLs may contain lone surrogates


def _as_object(value: Any) -> Any:
    """Return a nested message as an object with `code` and `values`. Any other value is returned as it is."""
    code, values = split(str(value))
    return {"code": code, "values": values} if code else value


def _nested_text(value: Any, language: str) -> str:
    """Return the sentence for a value that is a message itself, either as a string or as the API's object."""
    match value:
        case {"code": str(code), "values": dict(values)} if code in texts():
            with suppress(RecursionError):  # Another node may send messages that are nested too deeply.
                return fill(code, values, language)
            return "…"
    return to_text(str(value), language)


def _show(value: Any, kind: str, language: str) -> str:
    """Return the text for one placeholder. `kind` is the part after its colon, such as `size` in `{free:size}`."""
    known = texts(language)
    match kind:
        case "size":
            return str(value).replace(".", known["language.decimal"])
        case "text":
            return _nested_text(value, language)
        case "state":
            states = [known.get(f"task_state.{state}", str(state)) for state in _as_list(value)]
            return _list(states, known["language.or"])
        case "clause":
            return _nested_text(value, language).rstrip(". ")
        case "clauses" | "phrases":
            separator = "; " if kind == "clauses" else ", "
            return separator.join(_show(part, "clause", language) for part in _as_list(value))
    if type(value) is int:
        return f"{value:,}".replace(",", known["language.thousands"])
    return _list(value, known["language.and"]) if isinstance(value, list | tuple) else str(value)


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _list(names: Sequence[Any], last: str) -> str:
    """Join names as in `a, b and c`. `last` is the word before the last name."""
    *others, end = [str(name) for name in names] or [""]
    return f"{', '.join(others)} {last} {end}" if others else end
