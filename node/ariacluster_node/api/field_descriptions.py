"""Copy the docstrings of the fields of the API's structs into their JSON Schemas.

Python discards the string below a field, so this module reads it from the source file.
"""

import ast
import inspect
import sys
from collections.abc import Iterable
from functools import cache
from itertools import pairwise
from typing import Any, get_args

import msgspec

from ariacluster_node.api.route_declarations import Json


def describe_fields(types: Iterable[Any], components: dict[str, Json]) -> None:
    """Give each documented field of these types, at any depth, a `description` in the schema of its struct.

    `components` has the schemas by class name, as `msgspec.json.schema_components` returns them. The call reads files.
    """
    for struct in _structs_in(types):
        docstrings: dict[str, str] = {}
        for base in reversed(struct.__mro__):
            if hasattr(base, "__struct_fields__"):
                docstrings |= _field_docstrings(base.__module__).get(base.__name__, {})
        properties = components[struct.__name__]["properties"]
        for field in msgspec.structs.fields(struct):
            if field.name in docstrings:
                properties[field.encode_name]["description"] = docstrings[field.name]


def _structs_in(types: Iterable[Any]) -> set[type[msgspec.Struct]]:
    """Return the structs among these types, their type arguments (`list[NodeResource]`) and the types of their fields."""
    structs: set[type[msgspec.Struct]] = set()
    pending = list(types)
    while pending:
        kind = pending.pop()
        pending += get_args(kind)
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind not in structs:
            structs.add(kind)
            pending += [field.type for field in msgspec.structs.fields(kind)]
    return structs


@cache
def _field_docstrings(module: str) -> dict[str, dict[str, str]]:
    """Return the docstrings of the fields in a module, by class name and field name, each as a single line."""
    try:
        tree = ast.parse(inspect.getsource(sys.modules[module]))
    except OSError:
        return {}  # An installation without source files still gets the types and defaults.
    by_class: dict[str, dict[str, str]] = {}
    for class_ in tree.body:
        if not isinstance(class_, ast.ClassDef):
            continue
        docstrings = by_class[class_.name] = {}
        for statement, following in pairwise(class_.body):
            match statement, following:
                case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                    docstrings[name] = " ".join(text.split())
    return by_class
