"""Choose the files that llama.cpp or Ollama needs for one quantization of a model."""

import re
from pathlib import PurePosixPath

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import with_part
from ariacluster.domain.path_patterns import escape

DEFAULT_QUANTIZATIONS = ("Q4_K_M", "Q4_0", "gguf")
"""The choices for the tag `latest`, as in llama.cpp. The last one matches any model."""

MAX_NAMED = 50
"""Quantizations that an error names."""

_GGUF = re.compile(r"\.gguf(?:\.part\d+of\d+)?\Z", re.IGNORECASE)
_SEPARATOR = re.compile(r"\W")
_QUANTIZATION = re.compile(r"(?<![a-z0-9])(?:UD-)?(?:[IT]?Q|B?F|(?:MX|NV)?FP)(?P<bits>\d{1,2})\w*", re.IGNORECASE)


def is_gguf(path: str) -> bool:
    return bool(_GGUF.search(path))


def patterns_for(tag: str, paths: list[str]) -> list[str]:
    """Return the patterns for all parts of one model, and for its projector if it has one.

    `tag`: a quantization, a file name or `latest`. `paths`: the repository's GGUF files. Raises `InvalidInput`.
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
    for wanted in DEFAULT_QUANTIZATIONS if tag.lower() == "latest" else [tag]:
        if found := [path for path in models if _has_tag(path, wanted)]:
            # The shortest name is the plain model: not `UD-Q4_K_M`, and not the same file in parts.
            return min(found, key=lambda path: (len(PurePosixPath(path).name), path))
    names = sorted({_quantization_of(path) or PurePosixPath(path).name for path in models})
    raise InvalidInput("group.no_quantization", tag=tag, names=", ".join(names[:MAX_NAMED]), field="url")


def _has_tag(path: str, tag: str) -> bool:
    """`Q4_K` is in `m-Q4_K.gguf` and `m_q4_k.gguf`, but neither in `m-IQ4_K.gguf` nor in `m-Q4_K_M.gguf`."""
    words, wanted = _SEPARATOR.sub("-", f"-{path}-".lower()), _SEPARATOR.sub("-", tag.lower())
    return f"-{wanted}-" in words or f"_{wanted}-" in words


def _quantization_of(path: str) -> str:
    """Return the last quantization that the path names; empty if there is none."""
    names = [found[0].upper() for found in _QUANTIZATION.finditer(path)]
    return names[-1] if names else ""


def _bits_of(path: str) -> int:
    found = _QUANTIZATION.match(_quantization_of(path))
    return int(found["bits"]) if found else 0
