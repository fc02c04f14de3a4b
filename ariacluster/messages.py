"""Messages for users, as codes with values: `failure.not_found`, or `unavailable.draining {"node":"nas"}`.

Nodes store and send them in this form, so that each program shows them in its user's language. The texts are in
`lang/en.json` and its translations. A string in any other form is plain text, and is shown as it is.

Placeholders in texts: `{name}` is a string, a number or a list of names; `{name:size}` a size with its unit;
`{name:state}` the state of a task, or several; `{name:text}` another message; `{name:clause}` another message without its
final period; `{name:clauses}` and `{name:phrases}` a list of them, separated by semicolons or commas.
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
"""The web app's settings page sets it when the user chooses a language."""

ENGLISH = "en"

Values = dict[str, Any]
"""The values of a message. In the API, a message among them is an object with `code` and `values`."""

_PLACEHOLDER = re.compile(r"\{(\w+)(?::(\w+))?\}")
_MESSAGE_KINDS = ("text", "clause", "clauses", "phrases")
_MESSAGE = re.compile(r"([a-z_]+(?:\.[a-z0-9_]+)+)(?: (\{.*\}))?", re.DOTALL)


@cache
def texts(language: str = ENGLISH) -> dict[str, str]:
    """Return the texts of a language by code. `CODE.one` is used instead of `CODE` when the value `n` is 1."""
    return msgspec.json.decode((FOLDER / f"{language}.json").read_bytes(), type=dict[str, str])


@cache
def languages() -> tuple[str, ...]:
    return tuple(sorted(path.stem for path in FOLDER.glob("*.json")))


def choose_language(chosen: str, accepted: str) -> str:
    """Return the code of `chosen` if there is such a language, else the best match of an `Accept-Language` header."""
    if chosen in languages():
        return chosen
    for language_range in sorted(accepted.lower().split(","), key=lambda part: -_quality(part)):
        tag, _, _ = language_range.partition(";q=")
        if (code := tag.strip().partition("-")[0]) in languages():
            return code
    return ENGLISH


def _quality(language_range: str) -> float:
    _, _, text = language_range.partition(";q=")
    try:
        return float(text) if text else 1.0
    except ValueError:
        return 0.0


def message(code: str, /, **values: Any) -> str:
    """Return a message. Values are strings, numbers, and lists of strings; strings may be messages. Anything else, such
    as a path or an exception, is converted to a string."""
    encodable = {name: _encodable(value) for name, value in values.items()}
    return f"{code} {msgspec.json.encode(encodable).decode()}" if values else code


def parse(text: str) -> tuple[str, dict[str, Any]] | None:
    """Return code and values, or None if the text is not a message that this version knows."""
    found = _MESSAGE.fullmatch(text)
    if found is None or found[1] not in texts():
        return None
    try:
        values = msgspec.json.decode(found[2] or "{}")
    except (msgspec.MsgspecError, RecursionError):
        return None
    return found[1], values


def split(text: str) -> tuple[str, Values]:
    """Return code and values as the API shows them; both are empty for plain text."""
    code, values = parse(text) or ("", {})
    for name, kind in _PLACEHOLDER.findall(texts().get(code, "")):
        if kind in _MESSAGE_KINDS and (value := values.get(name)):
            values[name] = list(map(_as_object, value)) if isinstance(value, list) else _as_object(value)
    return code, values


def message_or_text(code: str, values: Values, text: str) -> str:
    """Undo `split`. Return the English `text` if the code is unknown, as those of a newer node can be."""
    return message(code, **values) if code in texts() else text


def text_fields(name: str, text: str) -> dict[str, Any]:
    """Return the fields that a message has in the API: `NAME` in English, `NAME_code` and `NAME_values`."""
    code, values = split(text)
    return {name: to_text(text), f"{name}_code": code, f"{name}_values": values}


def to_text(text: str, language: str = ENGLISH) -> str:
    """Return the message as a sentence; any other text as it is."""
    parsed = parse(text)
    return fill(parsed[0], parsed[1], language) if parsed else text


def fill(code: str, values: Mapping[str, Any], language: str = ENGLISH) -> str:
    """Return the text of a code with each placeholder replaced by its value."""
    known = texts(language)
    one = f"{code}.one"
    template = known[one if values.get("n") == 1 and one in known else code]

    def replace(found: re.Match[str]) -> str:
        return _show(values.get(found[1], "…"), found[2] or "", language)

    return _PLACEHOLDER.sub(replace, template)


def shorten(text: str, limit: int) -> str:
    """Return a text of at most `limit` characters. A message that is longer loses its values."""
    if len(text) <= limit:
        return text
    found = _MESSAGE.fullmatch(text)
    return found[1] if found else text[:limit]


def _encodable(value: object) -> object:
    if isinstance(value, int | float | list | tuple | dict):
        return value
    return str(value).encode(errors="replace").decode()  # file names and URLs may contain lone surrogates


def _as_object(value: Any) -> Any:
    code, values = split(str(value))
    return {"code": code, "values": values} if code else value


def _nested_text(value: Any, language: str) -> str:
    match value:
        case {"code": str(code), "values": dict(values)} if code in texts():
            with suppress(RecursionError):  # another node may have nested them without end
                return fill(code, values, language)
            return "…"
    return to_text(str(value), language)


def _show(value: Any, kind: str, language: str) -> str:
    known = texts(language)
    match kind:
        case "size":
            return str(value).replace(".", known["language.decimal"])
        case "text":
            return _nested_text(value, language)
        case "state":
            states = [
                known.get(f"task_state.{one}", str(one)) for one in (value if isinstance(value, list) else [value])
            ]
            return _list(states, known["language.or"])
        case "clause":
            return _nested_text(value, language).rstrip(". ")
        case "clauses" | "phrases":
            parts = value if isinstance(value, list) else [value]
            return ("; " if kind == "clauses" else ", ").join(_clause(part, language) for part in parts)
    if type(value) is int:
        return f"{value:,}".replace(",", known["language.thousands"])
    return _list(value, known["language.and"]) if isinstance(value, list | tuple) else str(value)


def _clause(part: Any, language: str) -> str:
    """Return a part of a list. The bare label of a setting stands for a change whose value isn't shown."""
    code = part.get("code") if isinstance(part, dict) else part
    if str(code).startswith("set."):
        return fill("event.setting_new", {"label": part}, language)
    return _nested_text(part, language).rstrip(". ")


def _list(names: Sequence[Any], last: str) -> str:
    """Return `a, b and c`."""
    *others, end = [str(name) for name in names] or [""]
    return f"{', '.join(others)} {last} {end}" if others else end
