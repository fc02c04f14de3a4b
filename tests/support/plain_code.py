"""Find code that is hard to read, or that knows the operating system, in ways that the linters have no rule for.

`python -m tests.support.plain_code [PATH ...]` prints the findings, and exits with 1 if there is any. `scripts/check` runs it.
"""

import ast
import importlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

PRODUCT = ("ariacluster", "node/ariacluster_node", "ui/ariacluster_ui", "scripts/demos", "scripts/quick_start.py")

MAX_LINE_LENGTH = 120
MAX_LINES = 800
_BROWSER_SUFFIXES = (".js", ".vue")
_NOT_OURS = {"dist", "node_modules"}
"""The folders with built and installed files."""

Definition = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef

MAX_CONSTRUCTOR_ARGUMENTS = 10

_NO_SUBJECT = re.compile(r"(?:It|Its|They|Their|This|These|Those|That|What|Who|Whoever|Of)\b")
_KERNEL_FILE = re.compile(r"/(?:proc|sys)(?:/|$)")
_INLINE_TEMPLATE = re.compile(r"""\btemplate: *["'`]""")
_SYSTEM_MODULES = ("errno", "os", "signal", "socket", "time")
"""The modules whose names differ between systems."""


class Finding(NamedTuple):
    """One place in a file that is hard to read, with what to do about it."""

    line: int
    advice: str


def check_source(source: str, module: str = "") -> list[Finding]:
    """Return the findings of one file. `module` is its dotted name, which is needed to find inherited docstrings."""
    tree = ast.parse(source)
    findings = list(_missing_docstrings(tree, module))
    for node in ast.walk(tree):
        findings.extend(_packed_code(node))
        findings.extend(_unclear_docstring(node))
        if not module.startswith("ariacluster.host"):
            findings.extend(_knowledge_of_the_system(node))
    return sorted(findings)


def check_browser_source(source: str) -> list[Finding]:
    """Return the findings of one script or Vue template. The formatters break neither comments nor strings."""
    findings = []
    for number, line in enumerate(source.splitlines(), 1):
        if len(line) > MAX_LINE_LENGTH:
            findings.append(Finding(number, f"Shorten this line to {MAX_LINE_LENGTH} characters."))
        if _INLINE_TEMPLATE.search(line):
            findings.append(Finding(number, "Move this template into a `.vue` file, where the formatter sees it."))
        if number == MAX_LINES + 1:
            findings.append(Finding(number, f"Split this file, which has more than {MAX_LINES} lines."))
    return findings


def check_paths(paths: list[Path]) -> list[str]:
    """Return the findings of the source files at or below these paths, as `FILE:LINE: ADVICE`."""
    lines = []
    for path in paths:
        files = [path] if path.is_file() else sorted(file for file in path.rglob("*") if not _NOT_OURS & {*file.parts})
        for file in files:
            for finding in _check_file(file):
                lines.append(f"{file}:{finding.line}: {finding.advice}")
    return lines


def _check_file(file: Path) -> list[Finding]:
    if file.suffix == ".py":
        return check_source(file.read_text("utf-8"), _module_name(file))
    if file.suffix in _BROWSER_SUFFIXES:
        return check_browser_source(file.read_text("utf-8"))
    return []


def _packed_code(node: ast.AST) -> Iterator[Finding]:
    if isinstance(node, ast.IfExp) and sum(isinstance(inner, ast.IfExp) for inner in ast.walk(node)) > 1:
        yield Finding(node.lineno, "Make one decision per line: don't nest conditional expressions.")
    if isinstance(node, ast.For | ast.AsyncFor | ast.comprehension) and isinstance(node.iter, ast.IfExp):
        yield Finding(node.iter.lineno, "Put the `if` before the loop.")
    if isinstance(node, ast.Name | ast.arg) and _bound_name(node) == "one":
        yield Finding(node.lineno, "Name the variable `one` after its content.")
    if isinstance(node, ast.ClassDef) and (count := _count_arguments(node)) > MAX_CONSTRUCTOR_ARGUMENTS:
        yield Finding(node.lineno, f"A class with {count} arguments has several jobs. Split it.")


def _count_arguments(class_: ast.ClassDef) -> int:
    """Count the arguments of `__init__`, or the required fields of a dataclass. A record without methods has no job."""
    methods = {item.name: item for item in class_.body if isinstance(item, ast.FunctionDef | ast.AsyncFunctionDef)}
    if init := methods.get("__init__"):
        return len([*init.args.posonlyargs, *init.args.args, *init.args.kwonlyargs]) - 1
    if methods and any(ast.unparse(decorator).startswith("dataclass") for decorator in class_.decorator_list):
        return sum(isinstance(item, ast.AnnAssign) and item.value is None for item in class_.body)
    return 0


def _bound_name(node: ast.Name | ast.arg) -> str | None:
    if isinstance(node, ast.arg):
        return node.arg
    return node.id if isinstance(node.ctx, ast.Store) else None


def _unclear_docstring(node: ast.AST) -> Iterator[Finding]:
    match node:
        # Any text that stands alone is a docstring, so this covers those of fields and constants, too.
        case ast.Expr(value=ast.Constant(value=str(docstring))) if _NO_SUBJECT.match(docstring):
            yield Finding(node.lineno, "Begin with a sentence that says what this is or does.")
        case ast.ClassDef():
            for field in _fields(node):
                if f"`{field}`:" in (ast.get_docstring(node) or ""):
                    yield Finding(node.body[0].lineno, f"Document `{field}` at the field.")


def _knowledge_of_the_system(node: ast.AST) -> Iterator[Finding]:
    match node:
        case ast.Constant(value=str(text)) if _KERNEL_FILE.match(text):
            yield Finding(node.lineno, f"Only Linux has `{text}`. Use ariacluster.host.")
        case ast.Call(func=ast.Name(id="getattr" | "hasattr"), args=[ast.Name(id=name), *_]) if name in _SYSTEM_MODULES:
            yield Finding(node.lineno, f"Don't test what `{name}` has on this system. Use ariacluster.host.")


def _fields(class_: ast.ClassDef) -> Iterator[str]:
    """Yield the names of the declared fields, or the members of an enum."""
    for statement in class_.body:
        if isinstance(statement, ast.AnnAssign):
            yield ast.unparse(statement.target)
        elif isinstance(statement, ast.Assign):
            yield ast.unparse(statement.targets[0])


def _missing_docstrings(tree: ast.Module, module: str) -> Iterator[Finding]:
    """Ruff's rule for this knows no inheritance, so it would have each class repeat the docstrings of its interface."""
    for definition in _public(tree):
        if not ast.get_docstring(definition):
            yield Finding(definition.lineno, f"Say what `{definition.name}` is or does.")
        if not isinstance(definition, ast.ClassDef):
            continue
        for method in _public(definition):
            if not ast.get_docstring(method) and not _is_inherited(module, definition, method.name):
                yield Finding(method.lineno, f"Say what `{definition.name}.{method.name}` is or does.")


def _public(parent: ast.Module | ast.ClassDef) -> list[Definition]:
    """Return one definition for each public name. Of overloads or a property and its setter, one needs a docstring."""
    by_name: dict[str, Definition] = {}
    for statement in parent.body:
        if not isinstance(statement, Definition) or statement.name.startswith("_"):
            continue
        if statement.name not in by_name or ast.get_docstring(statement):
            by_name[statement.name] = statement
    return list(by_name.values())


def _is_inherited(module: str, class_: ast.ClassDef, method: str) -> bool:
    if not class_.bases:
        return False
    bases = getattr(importlib.import_module(module), class_.name).__mro__[1:]
    return any(method in vars(base) for base in bases)


def _module_name(file: Path) -> str:
    names = [] if file.stem == "__init__" else [file.stem]
    folder = file.resolve().parent
    while (folder / "__init__.py").exists():
        names.insert(0, folder.name)
        folder = folder.parent
    return ".".join(names)


if __name__ == "__main__":
    found = check_paths([Path(path) for path in sys.argv[1:] or PRODUCT])
    sys.stdout.writelines(f"{line}\n" for line in found)
    sys.exit(bool(found))
