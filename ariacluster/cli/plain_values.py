"""Options and arguments whose valid texts and numbers are converted by msgspec.

Typer imports pydantic to convert even an option that is not given. That would make every command a third slower, and a node
9 MB larger. Typer still gets all paths and all invalid values, so its checks and its error messages apply.
"""

from typing import Any

import msgspec
from typer.core import TyperArgument, TyperOption


class _PlainValues:
    """The conversion that options and arguments share."""

    def process_value(self: Any, ctx: Any, value: Any) -> Any:
        """Return the value for the command's function."""
        try:
            plain = _converted(self, value)
        except ValueError:
            return super().process_value(ctx, value)  # type: ignore[misc]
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


def _converted(parameter: TyperOption | TyperArgument, value: Any) -> Any:
    """Return the value in the parameter's type. Raises `ValueError` if Typer must judge it."""
    if parameter.required and parameter.value_is_missing(value):
        raise ValueError
    if value is None:
        return None
    kind: Any = parameter.type_descriptor.validation_annotation
    converted = msgspec.convert(value, kind, strict=False)
    if parameter.max is not None or (parameter.min is not None and converted < parameter.min):
        raise ValueError
    return converted
