"""`completion`: scripts for shells, and the completions they ask for."""

import http.client
import json
import os
import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Annotated, Any, NamedTuple
from urllib.parse import urlencode, urlsplit

import typer

from ariacluster.cli.framework import Invocation, command, load
from ariacluster.cli.programs import PassThroughCommand
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_filters import STATES, UNFINISHED
from ariacluster.client.address import locate
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.history import Kind
from ariacluster.domain.settings import SETTINGS, Strategy
from ariacluster.domain.task import FINAL, TRANSITIONS, Priority, TaskState
from ariacluster.protocol import routes

TIMEOUT_S = 0.5
"""Seconds for a request, including DNS: completion must feel instant."""

MAX_RESPONSE_BYTES = 16 * 1024 * 1024

MAX_ITEMS = 200
"""Number of tasks offered, the latest ones."""


class CompletionSource:
    """Requests names from the node. Uses `http.client`: completion must feel instant, and asyncio takes longer to import."""

    def __init__(self, url: str | None = None) -> None:
        self._url = url

    def nodes(self) -> list[dict[str, Any]]:
        return self._list(routes.NODES)

    def tasks(self, states: Sequence[str]) -> list[dict[str, Any]]:
        """Return the latest tasks in one of these states, or in any state if empty."""
        query = {"limit": str(MAX_ITEMS), "sort": "-updated"} | ({"state": ",".join(states)} if states else {})
        return self._list(f"{routes.TASKS}?{urlencode(query)}")

    def others(self) -> list[dict[str, Any]]:
        """Return other clusters with the same name."""
        cluster = self._request(routes.CLUSTER)
        return list(cluster.get("others", [])) if isinstance(cluster, dict) else []

    def _list(self, path: str) -> list[dict[str, Any]]:
        answer = self._request(path)
        return answer if isinstance(answer, list) else []

    def _request(self, path: str) -> Any:
        """Return the JSON at `path`; None on any error or timeout."""
        answers: list[Any] = []

        def request() -> None:
            try:
                answers.append(_get(locate(self._url, os.environ), path))
            except (OSError, ValueError, http.client.HTTPException, InvalidInput):
                return

        # DNS has no timeout of its own; a daemon thread that hangs in it ends with the program.
        thread = threading.Thread(target=request, daemon=True)
        thread.start()
        thread.join(TIMEOUT_S)
        return answers[0] if answers else None


def _get(url: str, path: str) -> Any:
    parts = urlsplit(url)
    secure = parts.scheme == "https"
    kind = http.client.HTTPSConnection if secure else http.client.HTTPConnection
    connection = kind(parts.hostname or "", parts.port, timeout=TIMEOUT_S)
    try:
        connection.request("GET", parts.path + path, headers={"Accept": "application/json"})
        answer = connection.getresponse()
        return json.loads(answer.read(MAX_RESPONSE_BYTES)) if answer.status == 200 else None
    finally:
        connection.close()


FILES = ":files"
"""Printed instead of words to let the shell complete file names."""

SHELLS = ("bash", "zsh", "fish")

_SAFE = re.compile(r"[\w.:=/@+,%~-]+")
"""Words that need no quotes in any shell. Others are not offered."""


class Item(NamedTuple):
    """A completion and its description."""

    word: str
    description: str = ""


class _Position(NamedTuple):
    """Position of the cursor: its command, the option it is the value of, and the number of arguments before it."""

    command: Any
    option: Any | None
    arguments: int
    options_end: bool


def complete(root: Any, words: Sequence[str], source: CompletionSource) -> list[Item]:
    """Return the completions of the last word. `words` excludes the program name; `root` is the root command."""
    *before, last = words or [""]
    position = _walk(root, before)
    if position is None:
        return []
    if position.option is None and not position.options_end and last.startswith("--") and "=" in last:
        name, _, last = last.partition("=")
        option = _option(position.command, name)
        found = _values(option, position.command, last, source) if option is not None else iter(())
        return [Item(f"{name}={item.word}", item.description) for item in _matching(found, last)]
    if position.option is not None:
        return _matching(_values(position.option, position.command, last, source), last)
    if last.startswith("-") and not position.options_end:
        return _matching(_options(position.command), last)
    if commands := getattr(position.command, "commands", None):
        visible = ((name, sub) for name, sub in commands.items() if not sub.hidden)
        return _matching((Item(name, _first_sentence(sub.help)) for name, sub in visible), last)
    arguments = [parameter for parameter in position.command.params if parameter.param_type_name == "argument"]
    if not arguments:
        return []
    argument = arguments[min(position.arguments, len(arguments) - 1)]
    if position.arguments >= len(arguments) and argument.nargs == 1:
        return []
    return _matching(_values(argument, position.command, last, source), last)


def _walk(command: Any, words: Sequence[str]) -> _Position | None:
    """Return the position after `words`; None after an unknown command."""
    arguments, options_end, option = 0, False, None
    for word in words:
        if option is not None:
            option = None
        elif word == "--" and not options_end:
            options_end = True
        elif word.startswith("-") and len(word) > 1 and not options_end:
            found = _option(command, word)
            option = found if found is not None and not found.is_flag and "=" not in word else None
        elif commands := getattr(command, "commands", None):
            if word not in commands:
                return None
            command = load(commands[word])
        else:
            arguments += 1
    return _Position(command, option, arguments, options_end)


def _option(command: Any, word: str) -> Any | None:
    name = word.partition("=")[0]
    for parameter in command.params:
        if parameter.param_type_name == "option" and name in (*parameter.opts, *parameter.secondary_opts):
            return parameter
    return None


def _options(command: Any) -> Iterator[Item]:
    for parameter in command.params:
        if parameter.param_type_name == "option" and not parameter.hidden:
            longest = max(parameter.opts, key=len)
            yield Item(longest, _first_sentence(parameter.help))
    yield Item("--help", "Show the help.")


def _values(parameter: Any, command: Any, last: str, source: CompletionSource) -> Iterator[Item]:
    """Return the values for an option or argument, chosen by its name or metavar."""
    name = max(parameter.opts, key=len)
    metavar = (parameter.metavar or "").strip("[]")
    if name in BY_NAME:
        yield from BY_NAME[name](last, source)
    elif metavar == "ID":
        yield from _tasks(command.name, last, source)
    elif metavar in BY_METAVAR:
        yield from BY_METAVAR[metavar](last, source)


def _tasks(action: str, last: str, source: CompletionSource) -> Iterator[Item]:
    """Return the tasks that allow the action."""
    if action in TRANSITIONS:
        states = [state.value for state in TaskState if state in TRANSITIONS[action].sources]
    elif action in ("edit", "move", "watch"):
        states = [state.value for state in TaskState if state not in FINAL]
    else:
        states = []
    for task in source.tasks(states):
        yield Item(task["id"], f"{task['status']}  {task['name']}")


def _states(last: str, source: CompletionSource) -> Iterator[Item]:
    done, comma, _ = last.rpartition(",")
    for state in (*STATES, UNFINISHED):
        yield Item(f"{done}{comma}{state}")


def _settings(last: str, source: CompletionSource) -> Iterator[Item]:
    for key in SETTINGS:
        if key == "strategy" and last.startswith("strategy="):
            yield from (Item(f"strategy={strategy.value}") for strategy in Strategy)
        else:
            yield Item(f"{key}." if key == "origin_limits" else f"{key}=")


def _words(*words: str) -> Callable[[str, CompletionSource], Iterator[Item]]:
    return lambda last, source: (Item(word) for word in words)


def _nodes(last: str, source: CompletionSource) -> Iterator[Item]:
    for node in source.nodes():
        role = f"{node['role']}, " if node["role"] == "leader" else ""
        yield Item(node["name"], f"{role}{node['status']}")


def _tags(last: str, source: CompletionSource) -> Iterator[Item]:
    for node in source.nodes():
        yield from (Item(f"{key}={value}", f"tag of {node['name']}") for key, value in node["tags"].items())


def _clusters(last: str, source: CompletionSource) -> Iterator[Item]:
    for other in source.others():
        yield Item(other["id"], ", ".join(other["nodes"]))


BY_NAME: dict[str, Callable[[str, CompletionSource], Iterator[Item]]] = {
    "--output": _words("table", "json", "ndjson"),
    "--priority": _words(*(priority.name.lower() for priority in Priority)),
    "--sort": _words(*routes.SORTS, *(f"-{key}" for key in routes.SORTS)),
    "--kind": _words(*(kind.value for kind in Kind)),
    "--tag": _tags,
    "--prefer-tag": _tags,
    "--mirror": _words(),
    "--url": _words(),
}
BY_METAVAR: dict[str, Callable[[str, CompletionSource], Iterator[Item]]] = {
    "NODE": _nodes,
    "STATE": _states,
    "KEY": _words(*SETTINGS),
    "KEY=VALUE": _settings,
    "CLUSTER": _clusters,
    "SHELL": _words(*SHELLS),
    "FILE": _words(FILES),
    "URL": _words(FILES),
}


def _matching(items: Iterator[Item], last: str) -> list[Item]:
    found = {item.word: item for item in items if item.word == FILES or item.word.startswith(last)}
    return [item for item in found.values() if _SAFE.fullmatch(item.word)]


def _first_sentence(text: str | None) -> str:
    return re.sub(r"\s+", " ", text or "").strip().partition(". ")[0].rstrip(".")


BASH = r"""# Completion of ariacluster for bash. In ~/.bashrc: source <(ariacluster completion bash)
_ariacluster() {
    local rest=${COMP_LINE:0:COMP_POINT} token word= cut i
    local -a words=()
    # Bash splits words at = and :, so join them again, from the end of the line.
    for ((i = COMP_CWORD; i >= 0; i--)); do
        token=${COMP_WORDS[i]}
        while [[ $rest != *"$token" ]]; do token=${token%?}; done
        rest=${rest%"$token"} word=$token$word
        if [[ $i -eq 0 || $rest == *[[:space:]] ]]; then
            words=("$word" "${words[@]}") word= rest=${rest%"${rest##*[![:space:]]}"}
        fi
    done
    # Readline replaces only the part after the last = or :.
    cut=${words[-1]%"${words[-1]##*[=:]}"}
    COMPREPLY=()
    while IFS=$'\t' read -r word _; do
        if [[ $word == :files ]]; then
            compopt -o default
            return
        fi
        [[ $word == *[=.] ]] && compopt -o nospace
        COMPREPLY+=("${word#"$cut"}")
    done < <("${words[0]}" __complete "${words[@]:1}" 2>/dev/null)
}
complete -F _ariacluster ariacluster
"""

ZSH = r"""#compdef ariacluster
# Completion of ariacluster for zsh. In ~/.zshrc, after compinit: source <(ariacluster completion zsh)
_ariacluster() {
    local line word
    local -a whole open
    for line in "${(@f)$("${words[1]}" __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}"; do
        word=${line%%$'\t'*}
        [[ -z $word ]] && continue
        if [[ $word == :files ]]; then
            _files
            return
        fi
        line="${word//:/\\:}:${line#*$'\t'}"
        if [[ $word == *[=.] ]]; then open+=("$line"); else whole+=("$line"); fi
    done
    _describe -V ariacluster whole -- open -S ''
}
if [[ ${funcstack[1]} == _ariacluster ]]; then _ariacluster "$@"; else compdef _ariacluster ariacluster; fi
"""

FISH = r"""# Completion of ariacluster for fish: ariacluster completion fish > ~/.config/fish/completions/ariacluster.fish
function __ariacluster_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l found (command $words[1] __complete $words[2..-1] 2>/dev/null)
    if contains -- :files (string split -f 1 \t -- $found)
        __fish_complete_path (commandline -ct)
    else
        string join \n -- $found
    end
end
complete -c ariacluster -f -a '(__ariacluster_complete)'
"""

SCRIPTS = dict(zip(SHELLS, (BASH, ZSH, FISH), strict=True))


def add_to(app: typer.Typer) -> None:
    examples = [
        "source <(ariacluster completion bash)",
        "source <(ariacluster completion zsh)",
        "ariacluster completion fish > ~/.config/fish/completions/ariacluster.fish",
    ]
    command(app, "completion", examples=examples)(completion)
    app.command("__complete", hidden=True, cls=PassThroughCommand, add_help_option=False)(print_completions)


async def completion(
    invocation: Invocation,
    shell: Annotated[str, typer.Argument(metavar="SHELL", help=f"One of {', '.join(SHELLS)}.", show_default=False)],
) -> None:
    """Print the completion script for a shell.

    It completes commands, options, nodes, tasks, states and settings.
    """
    if shell not in SCRIPTS:
        raise typer.BadParameter(f"Unknown shell {shell!r}. Valid shells: {', '.join(SHELLS)}.", param_hint="SHELL")
    sys.stdout.write(SCRIPTS[shell])


def print_completions(ctx: typer.Context) -> None:
    """Print a completion and its description per line, separated by a tab. The last argument is the word to complete."""
    for item in complete(ctx.find_root().command, ctx.args, CompletionSource(_url_option(ctx.args))):
        sys.stdout.write(f"{item.word}\t{plain(item.description)}\n")


def _url_option(words: Sequence[str]) -> str | None:
    """Return the value of `--url` on the line."""
    for index, word in enumerate(words):
        if word.startswith("--url="):
            return word.removeprefix("--url=")
        if word == "--url" and index + 2 < len(words):
            return words[index + 1]
    return None
