"""The patterns of `include` and `exclude`."""

import random
from fnmatch import fnmatchcase

import pytest

from ariacluster.domain.path_patterns import (
    escape,
    extended,
    group_selector,
    matcher,
    selector,
    short_pattern_for,
)
from ariacluster.domain.task_spec import GroupSpec, Selection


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


def test_further_request_adds_its_files_and_takes_away_only_what_it_excludes() -> None:
    chance, paths = random.Random(0), ["a.bin", "b.bin", "a.txt", "b.txt"]

    def patterns() -> tuple[str, ...]:
        return tuple(chance.sample([*paths, "a*", "*.bin"], chance.randint(0, 2)))

    for _ in range(100):
        group = GroupSpec(include=patterns(), exclude=patterns())
        for _ in range(4):
            added, before = Selection(patterns(), patterns()), set(filter(group_selector(group), paths))
            group = extended(group, added)
            is_excluded, is_added = matcher(added.exclude), selector(added.include, added.exclude)
            expected = [is_added(path) or (path in before and not is_excluded(path)) for path in paths]
            assert list(map(group_selector(group), paths)) == expected


@pytest.mark.parametrize("path", ["c [1].bin", "deep/" * 500 + "c [1].bin"], ids=["short", "long"])
def test_short_pattern_matches_its_file(path: str) -> None:
    pattern = short_pattern_for(path)
    assert len(pattern) < 400
    assert list(filter(selector([pattern], []), [path, path.replace("[1]", "1")])) == [path]
