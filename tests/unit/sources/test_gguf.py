"""The files that belong to a quantization."""

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.path_patterns import matcher
from ariacluster_node.sources.gguf import patterns_for

PARTS = ["Q8_0/m-00001-of-00002.gguf", "Q8_0/m-00002-of-00002.gguf"]
MODELS = [
    *("m-Q4_K.gguf", "m-Q4_K_M.gguf", "m-IQ4_K_M.gguf", "m-UD-Q4_K_M.gguf", "m-UD-Q2_K_XL.gguf"),
    *("m.BF16.gguf", "m[1]_f16.gguf", "imatrix.gguf", "m.Q6_K.gguf.part1of2", "m.Q6_K.gguf.part2of2", *PARTS),
]


def chosen(tag: str, paths: list[str]) -> list[str]:
    return list(filter(matcher(patterns_for(tag, paths)), paths))


@pytest.mark.parametrize(
    ("tag", "files"),
    [
        ("Q4_K", ["m-Q4_K.gguf"]),
        ("q4_k_m", ["m-Q4_K_M.gguf"]),
        ("latest", ["m-Q4_K_M.gguf"]),
        ("UD-Q4_K_M", ["m-UD-Q4_K_M.gguf"]),
        ("Q2_K_XL", ["m-UD-Q2_K_XL.gguf"]),
        ("F16", ["m[1]_f16.gguf"]),
        ("m-IQ4_K_M.gguf", ["m-IQ4_K_M.gguf"]),
        ("Q8_0", PARTS),
        ("Q6_K", ["m.Q6_K.gguf.part1of2", "m.Q6_K.gguf.part2of2"]),
    ],
)
def test_tag_selects_all_parts_of_one_model(tag: str, files: list[str]) -> None:
    assert chosen(tag, MODELS) == files


def test_latest_takes_any_model_if_the_usual_ones_are_missing() -> None:
    assert chosen("latest", ["imatrix.gguf", *PARTS]) == PARTS


def test_model_gets_the_nearest_projector_of_similar_precision() -> None:
    paths = ["m-Q4_0.gguf", "m-F32.gguf", "mmproj-F16.gguf", "mmproj-F32.gguf", *PARTS, "Q8_0/mmproj-F32.gguf"]
    assert chosen("Q4_0", paths) == ["m-Q4_0.gguf", "mmproj-F16.gguf"]
    assert chosen("F32", paths) == ["m-F32.gguf", "mmproj-F32.gguf"]
    assert chosen("Q8_0", paths) == [*PARTS, "Q8_0/mmproj-F32.gguf"]


@pytest.mark.parametrize(
    ("paths", "advice"),
    [(["m-IQ4_K_M.gguf", "mmproj-Q4_K_M.gguf", *PARTS], "these: IQ4_K_M, Q8_0."), ([], "Remove `:Q4_K_M`")],
)
def test_unknown_quantization_gets_advice(paths: list[str], advice: str) -> None:
    with pytest.raises(InvalidInput) as raised:
        patterns_for("Q4_K_M", paths)
    assert advice in raised.value.detail
