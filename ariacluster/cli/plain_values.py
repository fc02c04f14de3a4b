"""Options and arguments that read texts, choices and numbers without pydantic.

Typer imports pydantic to convert even an option that is not given. That would make every command a third slower, and a node
9 MB larger. Its errors wouldn't name the wrong value either.
"""

from typing import Any, Literal, get_args, get_origin

import typer
from typer.core import TyperArgument, TyperOption

_NUMBERS = {int: "a whole number", float: "a number"}


class _PlainValues:
    """The conversion that options and arguments share."""

    def process_value(self: Any, ctx: Any, value: Any) -> Any:
        """Return the value for the command's function. Raises `typer.BadParameter`."""
        kind = self.type_descriptor.validation_annotation
        is_plain = value is None or kind in (str, list[str], *_NUMBERS) or get_origin(kind) is Literal
        if not is_plain or (self.required and self.value_is_missing(value)):
            return super().process_value(ctx, value)  # type: ignore[misc]
        plain = None if value is None else _converted(value, kind, self.min)
        return self.callback(ctx, self, plain) if self.callback else plain


class _Option(_PlainValues, TyperOption):
    """An option with the quick conversion."""


class _Argument(_PlainValues, TyperArgument):
    """An argument with the quick conversion."""


class WithPlainValues:
    """A base class that gives the parameters of a Typer command or group the quick conversion."""

    _parameters: list[Any] | None = None

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the parameters, with `--help`. Typer has no argument for their class, so they are copied into ours."""
        if self._parameters is None:
            self._parameters = [_copy_of(parameter) for parameter in super().get_params(ctx)]  # type: ignore[misc]
        return self._parameters


def _copy_of(parameter: TyperOption | TyperArgument) -> Any:
    copy = object.__new__(_Option if isinstance(parameter, TyperOption) else _Argument)
    vars(copy).update(vars(parameter))
    return copy


def _converted(value: Any, kind: Any, least: float | None) -> Any:
    if get_origin(kind) is Literal:
        if value not in get_args(kind):
            raise typer.BadParameter(f"{value!r} is not one of {', '.join(map(repr, get_args(kind)))}.")
        return value
    try:
        converted = kind(value)
    except ValueError:
        raise typer.BadParameter(f"{value!r} is not {_NUMBERS[kind]}.") from None
    if least is not None and converted < least:
        raise typer.BadParameter(f"{value} is too small. Use at least {least}.")
    return converted
