"""Find the regular expressions of the packages, derive repetitive input from them, and measure how they cope with it."""

import ast
import functools
import gc
import importlib
import inspect
import random
import re
import signal
import time
from annotationlib import Format
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from re import _compiler, _parser
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

ROOT = Path(__file__).parents[2]
PACKAGES = (ROOT / "ariacluster", ROOT / "node" / "ariacluster_node", ROOT / "ui" / "ariacluster_ui")

PARSERS = (
    *(
        f"ariacluster.{name}"
        for name in ("domain", "protocol", "units", "messages", "time_zones", "credential_detection")
    ),
    *(f"ariacluster_node.{name}" for name in ("state", "scheduler", "cluster.peer_messages")),
    "ariacluster_node.peers.address_check",
    "ariacluster_node.aria2.document_file",
    *(f"ariacluster_node.gateway.{name}" for name in ("error_pages", "proxies", "response_headers", "versions")),
    *(f"ariacluster_node.gateway.content.{name}" for name in ("announcements", "stand_ins")),
)
"""The modules whose functions can be called with any text, because they have no side effects."""

LINKS = ("http://a/", "http://a/b.zip", "(http://a/b)", "http://a/?b=c", "magnet:?xt=", "www.a.b", "filename=")

ANCHORED = {"match", "fullmatch"}
FLAGS_PLACE = {"compile": 1, "split": 3, "sub": 4, "subn": 4} | dict.fromkeys(
    ("match", "fullmatch", "search", "findall", "finditer"), 2
)
"""The functions of `re` that take a pattern, and the position of their argument `flags`."""

SAMPLES = 40
"""Random matches of a pattern from which its inputs are made."""

GROWTH, TOLERANCE = 64, 6
"""An input that is `GROWTH` times as long may take `TOLERANCE` times more than linear time."""

SLACK_S, LIMIT_S = 0.2, 5.0
"""CPU seconds that every run may take, and that none may exceed."""


class Use(NamedTuple):
    """A pattern, and its method that the code calls. `finditer` stands for all that try every position."""

    module: str
    line: int
    pattern: re.Pattern[Any]
    method: str

    def run(self, text: str) -> None:
        data = text.encode("latin-1", "replace") if isinstance(self.pattern.pattern, bytes) else text
        found = getattr(self.pattern, self.method)(data)
        if self.method == "finditer":
            deque(found, maxlen=0)


class Repetition(NamedTuple):
    start: str
    repeated: str
    end: str

    def text(self, length: int) -> str:
        return self.start + self.repeated * (length // len(self.repeated)) + self.end


@functools.cache
def sources() -> dict[str, str]:
    """Return the source code of all modules by name."""
    return {
        ".".join(path.relative_to(package.parent).with_suffix("").parts).removesuffix(".__init__"): path.read_text()
        for package in PACKAGES
        for path in sorted(package.rglob("*.py"))
    }


@functools.cache
def all_uses() -> list[Use]:
    """Return every use of a pattern. Fails if one can't be determined, such as a pattern that a user supplies."""
    return [use for name, source in sources().items() for use in _uses_in(name, source)]


def _uses_in(name: str, source: str) -> Iterator[Use]:
    hidden = re.search(r"^\s*(?:from (?:re|regex|fnmatch) import|import (?:re as|regex|fnmatch))", source, re.MULTILINE)
    assert not hidden, f"{name}: use patterns as `re.…`, so that this test finds them"
    if not re.search(r"import re\b|Meta\(", source):
        return
    module, nodes = _imported(name), list(ast.walk(ast.parse(source)))
    names = {node.value: ast.unparse(_target(node)) for node in nodes if isinstance(node, ast.Assign | ast.AnnAssign)}
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        owner, _, function = ast.unparse(call.func).rpartition(".")
        keywords = {keyword.arg: keyword.value for keyword in call.keywords}
        if function == "Meta" and "pattern" in keywords:
            for text in _values(keywords["pattern"], module):
                yield Use(name, call.lineno, re.compile(text), "finditer")
        elif owner == "re" and function in FLAGS_PLACE:
            given = keywords.get("flags") or next(iter(call.args[FLAGS_PLACE[function] :]), None)
            [flags] = _values(given, module) if given else [0]
            methods = _methods(names.get(call, ""), name) if function == "compile" else {function}
            for text in _values(call.args[0], module):
                for method in sorted({method if method in ANCHORED else "finditer" for method in methods}):
                    yield Use(name, call.lineno, re.compile(text, flags), method)


def _imported(name: str) -> ModuleType:
    """Return the module. One for Windows can't be imported here, so its patterns may use nothing but `re`."""
    if 'assert sys.platform == "win32"' not in sources()[name]:
        return importlib.import_module(name)
    module = ModuleType(name)
    vars(module)["re"] = re
    return module


def _target(node: ast.Assign | ast.AnnAssign) -> ast.expr:
    return node.targets[0] if isinstance(node, ast.Assign) else node.target


def _values(expression: ast.expr, module: ModuleType) -> list[Any]:
    """Evaluate an expression in its module. The first parameter of a function has the values that its callers pass."""
    source = ast.unparse(expression)
    with suppress(NameError):
        return [eval(source, vars(module))]
    functions = set(re.findall(rf"^def (\w+)\({re.escape(source)}\b", sources()[module.__name__], re.MULTILINE))
    values = [
        eval(ast.unparse(call.args[0]), vars(importlib.import_module(name)))
        for name, code in sources().items()
        if module.__name__.rpartition(".")[2] in name + code
        for call in ast.walk(ast.parse(code))
        if isinstance(call, ast.Call) and ast.unparse(call.func).rpartition(".")[2] in functions
    ]
    assert values, f"{module.__name__}:{expression.lineno}: make the pattern a constant, so that this test can run it"
    return values


def _methods(variable: str, module: str) -> set[str]:
    """Return the methods that are called on a compiled pattern. One that is passed on may be used in any way."""
    if not variable.isidentifier():
        return {*ANCHORED, "search"}
    code = sources()[module] if variable.startswith("_") else "\n".join(sources().values())
    found = set(re.findall(rf"(?<![\w`]){variable}\b(?!(?:: \S+)? = )(?:\.(\w+))?", code)) - {"pattern", "flags"}
    return {*ANCHORED, "search"} if "" in found or not found else found


@functools.cache
def repetitions(pattern: re.Pattern[Any]) -> list[Repetition]:
    """Return inputs that begin like a match, repeat a part of it, and then end in a way that may not match."""
    tree, chance = _parser.parse(pattern.pattern, pattern.flags), random.Random(0)
    source = pattern.pattern.decode("latin-1") if isinstance(pattern.pattern, bytes) else pattern.pattern
    alphabet = sorted({*"aA0 \n\x80\u200c", *(char for char in source if not char.isalnum())})
    found: dict[tuple[str, str], None] = {}

    @functools.cache
    def choices(operation: Any, value: Any) -> list[str]:
        one = _compiler.compile(_parser.SubPattern(tree.state, [(operation, value)]), pattern.flags)
        encode = (lambda char: char.encode("latin-1", "replace")) if isinstance(pattern.pattern, bytes) else str
        items = value if operation is _parser.IN else ()
        named = [
            chr(item if kind is _parser.LITERAL else item[0])
            for kind, item in items
            if str(kind) in ("LITERAL", "RANGE")
        ]
        return [char for char in (*alphabet, *named) if one.fullmatch(encode(char))] or ["a"]

    def extend(text: str, nodes: Iterable[tuple[Any, Any]], favorite: str) -> str:
        for operation, value in nodes:
            before, kind = text, str(operation)
            if kind == "LITERAL":
                text += chr(value)
                continue
            if kind in ("IN", "ANY", "NOT_LITERAL"):
                chars = choices(operation, tuple(value) if kind == "IN" else value)
                text += favorite if favorite in chars else chance.choice(chars)
            elif kind == "BRANCH":
                text = extend(text, chance.choice(value[1]), favorite)
            elif kind in ("SUBPATTERN", "ATOMIC_GROUP"):
                text = extend(text, value[-1] if kind == "SUBPATTERN" else value, favorite)
            elif kind in ("ASSERT", "ASSERT_NOT"):
                inside = extend(text, value[1], favorite)
                text = inside if kind == "ASSERT" and value[0] < 0 else text
            elif kind.endswith("_REPEAT"):
                for _ in range(max(value[0], chance.random() < 0.8)):
                    text = extend(text, value[2], favorite)
                if value[1] > 1:
                    found[before, text[len(before) :]] = found["", before] = found["", text] = None
                    # An earlier repetition may swallow the start of this one again and again.
                    found.update(dict.fromkeys((text[:cut], text[cut:]) for cut in cuts[-4:]))
                    cuts.append(len(text))
        return text

    for number in range(SAMPLES):
        cuts: list[int] = []
        found["", extend("", tree, alphabet[number % len(alphabet)])] = None
    return [Repetition(start, part, end) for start, part in found if part for end in ("\0", "\n!")]


def scanners() -> dict[str, Callable[[str], object]]:
    """Return the public functions of `PARSERS` that need only a text or bytes, by full name."""
    assert set(PARSERS) <= {name.removesuffix(".__init__") for name in sources()}
    found: dict[str, Callable[[str], object]] = {}
    for name in sources():
        if name.startswith(PARSERS):
            for function in vars(importlib.import_module(name)).values():
                if isinstance(function, FunctionType) and function.__module__ == name and function.__name__[0] != "_":
                    # Some annotations name types that exist only for the type checker.
                    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
                    needed = [one.annotation for one in parameters if one.default is one.empty]
                    if needed in ([str], [bytes]):
                        found[f"{name}.{function.__name__}"] = functools.partial(_scan, function, needed[0])
    return found


def _scan(function: Callable[[Any], object], kind: type, text: str) -> None:
    with suppress(Exception):
        function(text if kind is str else text.encode())


def mixtures(module: str, count: int) -> list[Repetition]:
    """Return inputs that repeat a random mix of the module's short strings, matches of its patterns, and links."""
    constants = (node.value for node in ast.walk(ast.parse(sources()[module])) if isinstance(node, ast.Constant))
    words = sorted({*"a .=;&/%()\"'\n", *(one for one in constants if isinstance(one, str) and 0 < len(one) <= 12)})
    matches = sorted({one.repeated for use in all_uses() if use.module == module for one in repetitions(use.pattern)})
    pools, chance = [words, words, matches or words, LINKS], random.Random(0)

    def mix(least: int, most: int) -> str:
        return "".join(chance.choice(chance.choice(pools)) for _ in range(chance.randint(least, most)))

    return [Repetition(mix(0, 2), mix(1, 4), mix(0, 1)) for _ in range(count)]


class TooSlow(BaseException):
    """Not an `Exception`, which the code under test might catch."""


def find_slow_input(run: Callable[[str], object], inputs: Iterable[Repetition], short: int) -> Repetition | None:
    """Return an input on which the CPU time of `run` grows much faster than its length. All inputs are tried with `short`
    characters, and the slowest with `GROWTH` times as many."""

    def stop(*_: object) -> None:
        raise TooSlow  # `re` checks for signals while it runs

    def measure(one: Repetition, length: int, limit_s: float) -> float:
        text, began = one.text(length), time.thread_time()
        signal.setitimer(signal.ITIMER_VIRTUAL, limit_s)
        try:
            run(text)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        return time.thread_time() - began

    before, times = signal.signal(signal.SIGVTALRM, stop), {}
    gc.disable()  # a collection takes longer than most runs
    try:
        for one in inputs:
            times[one] = measure(one, short, LIMIT_S)
        for one in sorted(times, key=times.__getitem__)[-3:]:
            linear_s = GROWTH * min(times[one], measure(one, short, LIMIT_S))
            measure(one, GROWTH * short, min(LIMIT_S, SLACK_S + TOLERANCE * linear_s))
    except TooSlow:
        return one
    finally:
        gc.enable()
        signal.signal(signal.SIGVTALRM, before)
    return None
