"""Choose the files that llama.cpp or Ollama needs for one quantization of a model.

A group keeps the tag among its `include` patterns, as `:Q4_K_M`, because the next commit may have other file names.
"""

import re
from collections.abc import Callable
from pathlib import PurePosixPath

from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import SOURCE, with_part
from ariacluster.domain.path_patterns import MAX_CHARS, escape, group_selector, selections_of
from ariacluster.domain.task_spec import GroupSpec, Selection

DEFAULT_QUANTIZATIONS = ("Q4_K_M", "Q4_0", "gguf")
"""The quantizations that the tag `latest` tries in this order, as in llama.cpp. The last one matches any model."""

MAX_NAMED = 50
"""The most available quantizations that the error for an unknown tag lists."""

MAX_TAGS = 50
"""The most quantizations that one group may select, because each is compared with all GGUF files of a commit."""

_GGUF = re.compile(r"\.gguf(?:\.part\d+of\d+)?\Z", re.IGNORECASE)
_SEPARATOR = re.compile(r"\W")
_QUANTIZATION = re.compile(r"(?<![a-z0-9])(?:UD-)?(?:[IT]?Q|B?F|(?:MX|NV)?FP)(?P<bits>\d{1,2})\w*", re.IGNORECASE)


def is_gguf(path: str) -> bool:
    """Return whether a path is that of a GGUF file, or of a part of one."""
    return bool(_GGUF.search(path))


def tags_of(group: GroupSpec) -> list[str]:
    """Return the quantizations that a group selects."""
    if group.source != SOURCE:
        return []
    return sorted({tag for selection in selections_of(group) for tag in _tags_in(selection)})


class Quantizations:
    """The files that a group's quantization tags, such as `:Q4_K_M`, select among the GGUF files (`paths`) of one commit."""

    def __init__(self, group: GroupSpec, paths: list[str]) -> None:
        self._paths = set(paths)
        self._patterns: dict[str, list[str]] = {}
        self.missing: dict[str, InvalidInput] = {}
        """The error for each tag for which the commit has no model."""
        if len(tags := tags_of(group)) > MAX_TAGS:
            raise InvalidInput("group.many_patterns", chars=MAX_CHARS, field="include")
        for tag in tags:
            try:
                self._patterns[tag] = patterns_for(tag, paths)
            except InvalidInput as error:
                self.missing[tag] = error

    def selector(self, group: GroupSpec) -> Callable[[str], bool]:
        """Return a function that tells whether the group selects a path, by its patterns or by its quantization tags.

        A GGUF file that the commit lacks is selected too, so that a sync reports it as gone.
        """
        if not (tags := tags_of(group)):
            return group_selector(group)
        is_chosen = _selector(group, self._patterns)
        may_have_been_chosen = _selector(group, {tag: ["*"] for tag in tags})
        return lambda path: may_have_been_chosen(path) if is_gguf(path) and path not in self._paths else is_chosen(path)


def _tags_in(selection: Selection) -> list[str]:
    return [pattern[1:] for pattern in selection.include if pattern[:1] == ":" and pattern not in selection.exclude]


def _selector(group: GroupSpec, patterns: dict[str, list[str]]) -> Callable[[str], bool]:
    """Return the selector of a group whose tags stand for these patterns."""
    selections = []
    for selection in selections_of(group):
        added = [pattern for tag in _tags_in(selection) for pattern in patterns.get(tag, [])]
        selections.append(replace(selection, include=(*selection.include, *added)))
    first, *others = selections
    return group_selector(replace(group, include=first.include, earlier=tuple(others)))


def patterns_for(tag: str, paths: list[str]) -> list[str]:
    """Return the path patterns for all parts of one model, and for its multimodal projector (`mmproj`) if it has one.

    `tag` is a quantization, a file name or `latest`, and `paths` are the repository's GGUF files. Raises `InvalidInput`.
    """
    projectors = [path for path in paths if "mmproj" in PurePosixPath(path).name.lower()]
    models = set(paths).difference(projectors)
    # An importance matrix has the same format, but is no model.
    models = {path for path in models if "imatrix" not in path.lower() or _quantization_of(path)}
    if not models:
        raise InvalidInput("group.no_gguf", tag=tag, field="url")
    model = _find_model(tag, models)
    chosen = [model]
    if usable := [path for path in projectors if PurePosixPath(path).parent in PurePosixPath(model).parents]:
        # As in llama.cpp, the nearest folder decides, and then the most similar precision.
        chosen.append(min(usable, key=lambda path: (-path.count("/"), abs(_bits_of(path) - _bits_of(model)), path)))
    return [with_part(escape(path), "[0-9]*") for path in chosen]


def _find_model(tag: str, models: set[str]) -> str:
    choices = DEFAULT_QUANTIZATIONS if tag.lower() == "latest" else (tag,)
    for wanted in choices:
        if found := [path for path in models if _has_tag(path, wanted)]:
            # The shortest name is the plain model: not `UD-Q4_K_M`, and not the same file in parts.
            return min(found, key=lambda path: (len(PurePosixPath(path).name), path))
    names = sorted({_quantization_of(path) or PurePosixPath(path).name for path in models})
    raise InvalidInput("group.no_quantization", tag=tag, names=", ".join(names[:MAX_NAMED]), field="url")


def _has_tag(path: str, tag: str) -> bool:
    """Return whether a path contains a quantization tag as a whole word.

    `Q4_K` is in `m-Q4_K.gguf` and `m_q4_k.gguf`, but neither in `m-IQ4_K.gguf` nor in `m-Q4_K_M.gguf`.
    """
    words, wanted = _SEPARATOR.sub("-", f"-{path}-".lower()), _SEPARATOR.sub("-", tag.lower())
    return f"-{wanted}-" in words or f"_{wanted}-" in words


def _quantization_of(path: str) -> str:
    """Return the last quantization that the path names; empty if there is none."""
    names = [found[0].upper() for found in _QUANTIZATION.finditer(path)]
    return names[-1] if names else ""


def _bits_of(path: str) -> int:
    found = _QUANTIZATION.match(_quantization_of(path))
    return int(found["bits"]) if found else 0
