"""The patterns of `include` and `exclude`."""

import random
from fnmatch import fnmatchcase

from ariacluster.domain.path_patterns import escape, matcher


def test_patterns_match_like_fnmatch() -> None:
    chance = random.Random(0)
    tokens = [*"ab**?[]!", "a/b", "[a-c]", "[!a]", "[]]", "[a-]", "[*]", "[ba-cb]", "[c-a]"]
    for _ in range(3_000):
        patterns = ["".join(chance.choices(tokens, k=chance.randint(1, 4))) for _ in range(chance.randint(0, 3))]
        path = "".join(chance.choices("aabbc/-*?[]!\n", k=chance.randint(1, 4)))
        assert matcher(patterns)(path) == any(fnmatchcase(f"{path}/", f"{one}/*") for one in patterns), (patterns, path)


def test_escaped_path_matches_only_itself_and_its_files() -> None:
    matches = matcher([escape("[a]*?")])
    assert [*map(matches, ("[a]*?", "[a]*?/b", "[a]*?b", "abc"))] == [True, True, False, False]
