"""Convert users' data to typed values, and say in our own words what is wrong with it.

msgspec's messages are English, and speak of Python's types. They are read here only for the place and the kind of the mistake.
The allowed values come from the type. A number's unit comes from `msgspec.Meta(extra={"unit": …})`: `size`, `speed` or
`duration`.
"""

import re
from functools import cache, reduce
from typing import Any

import msgspec
from msgspec import inspect as types

from ariacluster import units
from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import message

TECHNICAL_LIMIT = 2**50
"""An upper limit from this number on only keeps values storable. A message names it only if the value is above it."""

_PLACE = re.compile(r" - at (`key` in )?`\$([\w.\[\]]*)`\Z")
"""Matches the end of msgspec's message, such as " - at `$.tasks[3].tags[...]`"."""
_STEP = re.compile(r"\.(\w+)|\[[\d.]+\]")
_ANY_KEY = "[...]"
"""Stands for the key of a dict in msgspec's paths, which doesn't name it."""
_NAMED_FIELD = re.compile(r"Object (contains unknown|missing required) field `(.*)`", re.DOTALL)


def convert[T](data: Any, kind: type[T], *, strict: bool = True) -> T:
    """Return plain data, such as a dict, as `kind`. Without `strict`, numbers and booleans may be given as text.

    Raises `InvalidInput` with the wrong field, and a sentence that names the allowed values.
    """
    try:
        return msgspec.convert(data, kind, strict=strict)
    except msgspec.ValidationError as error:
        raise _invalid_input(error, kind) from None


def decode_json[T](body: bytes, kind: type[T]) -> T:
    """Return the JSON body of a request as `kind`. Raises `InvalidInput`, as `convert` does."""
    try:
        return msgspec.json.decode(body, type=kind)
    except msgspec.ValidationError as error:
        raise _invalid_input(error, kind) from None
    except RecursionError:
        raise InvalidInput("request.nested") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidInput("request.invalid_json", error=_describe_syntax_error(error)) from None


def _describe_syntax_error(error: Exception) -> str:
    if "utf-8" in str(error).lower():
        return "json.encoding"
    place = re.search(r"\(byte (\d+)\)", str(error))
    return message("json.syntax", byte=int(place[1])) if place else "json.incomplete"


def _invalid_input(error: msgspec.ValidationError, kind: Any) -> InvalidInput:
    """Return our error for the one that msgspec has raised for a value of the type `kind`."""
    text = str(error)
    place = _PLACE.search(text)
    complaint, path = (text[: place.start()], place[2]) if place else (text, "")
    if named := _NAMED_FIELD.fullmatch(complaint):
        code = "request.field" if named[1] == "contains unknown" else "request.missing_field"
        return InvalidInput(code, name=repr(named[2]), field=_field_of(f"{path}.{named[2]}"))
    is_about_key = bool(place and place[1])
    allowed = "" if is_about_key else _describe(_type_at(path, kind), complaint)
    if not allowed:
        return InvalidInput("input.invalid", field=_field_of(path))
    code = "input.each_expected" if path.endswith(_ANY_KEY) else "input.expected"
    return InvalidInput(code, expected=allowed, field=_field_of(path))


def _field_of(path: str) -> str | None:
    """Return msgspec's path as the field of an error. It ends at the first dict, because the key is unknown."""
    return path.partition(_ANY_KEY)[0].removeprefix(".") or None


_type_info = cache(types.type_info)
"""Cached, because one call inspects every field of a request."""


def _type_at(path: str, kind: Any) -> types.Type:
    """Return the type of the value at a path such as `.tasks[3].url` in `kind`; `AnyType` if it can't be found."""
    found = _type_info(kind)
    for name in _STEP.findall(path):
        inner = (_inner_type(outer, name) for outer, _ in _alternatives(found))
        found = next(filter(None, inner), types.AnyType())
    return found


def _inner_type(outer: types.Type, name: str) -> types.Type | None:
    """Return the type of a struct's field or, if `name` is empty, that of a collection's items. None if there is none."""
    match outer:
        case types.StructType(fields=fields):
            return next((field.type for field in fields if field.encode_name == name), None)
        case types.CollectionType(item_type=inner) | types.DictType(value_type=inner) if not name:
            return inner
    return None


def _alternatives(kind: types.Type, unit: str = "") -> list[tuple[types.Type, str]]:
    """Return the plain types of which a value may have one, each with its unit."""
    match kind:
        case types.Metadata():
            return _alternatives(kind.type, (kind.extra or {}).get("unit", unit))
        case types.UnionType():
            return [plain for member in kind.types for plain in _alternatives(member, unit)]
    return [(kind, unit)]


def _describe(kind: types.Type, complaint: str) -> str:
    """Return the phrase for the values that a type allows, apart from null; empty if there is none."""
    phrases = [phrase for plain, unit in _alternatives(kind) if (phrase := _describe_plain(plain, unit, complaint))]
    if not phrases:
        return ""
    return reduce(lambda first, second: message("allowed.either", first=first, second=second), phrases)


def _describe_plain(kind: types.Type, unit: str, complaint: str) -> str:
    match kind:
        case types.IntType() | types.FloatType():
            # A program that has sent "5M" must learn that it needs a number, and a range with units would hide that.
            is_number = ", got `" not in complaint
            return _describe_number(kind, unit if is_number else "", is_too_large="<" in complaint)
        case types.StrType(max_length=int(most)):
            return message("allowed.short_text", most=most)
        case types.LiteralType(values=values):
            return _describe_choices([str(value) for value in values])
        case types.EnumType(cls=members):
            return _describe_choices([str(member.value) for member in members])
        case types.CollectionType(max_length=int(most)):
            return message("allowed.short_list", most=most)
    return next((phrase for classes, phrase in _PHRASES if isinstance(kind, classes)), "")


_PHRASES: tuple[tuple[type | tuple[type, ...], str], ...] = (
    (types.StrType, "allowed.text"),
    (types.BoolType, "allowed.switch"),
    (types.DateTimeType, "allowed.time"),
    (types.BytesType, "allowed.base64"),
    (types.CollectionType, "allowed.list"),
    ((types.DictType, types.StructType), "allowed.object"),
)
"""The phrases for the types that have no limits or choices."""


def _describe_choices(choices: list[str]) -> str:
    return choices[0] if len(choices) == 1 else message("allowed.choices", choices=", ".join(choices))


_NUMBERS = {"size": "allowed.size", "speed": "allowed.speed", "duration": "allowed.duration"}


def _describe_number(kind: types.IntType | types.FloatType, unit: str, *, is_too_large: bool) -> str:
    number = _NUMBERS.get(unit, "allowed.whole_number" if isinstance(kind, types.IntType) else "allowed.number")
    least, most = kind.ge, kind.le
    if most is not None and most >= TECHNICAL_LIMIT:
        # Whole petabytes are easier to read than a power of two.
        most = most // 10**15 * 10**15 if is_too_large else None
    if least is None:
        return number if most is None else message("allowed.at_most", number=number, most=_with_unit(most, unit))
    if most is None:
        return message("allowed.at_least", number=number, least=_with_unit(least, unit))
    return message("allowed.range", number=number, least=_with_unit(least, unit), most=_with_unit(most, unit))


def _with_unit(limit: float, unit: str) -> str | float:
    """Return a limit as users write it."""
    if not limit or unit not in _NUMBERS:
        return int(limit) if limit == int(limit) else limit
    if unit == "duration":
        return units.exact_duration(limit)
    return units.exact_size(int(limit)) + ("/s" if unit == "speed" else "")
