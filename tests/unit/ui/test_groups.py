"""Check boxes as patterns, and links that may be folders."""

from itertools import combinations

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.path_patterns import selector
from ariacluster.protocol.groups import Changes, GroupPreview
from ariacluster_node.groups.preview import tree_of
from ariacluster_node.sources.interface import Entry
from ariacluster_ui.presenters.groups import Choice, choices_of, narrow_patterns
from ariacluster_ui.presenters.link_check import check_text

PATHS = ["*.bin", "a.bin", "a/[1].bin", "a/1.bin", "a/b/?.txt", "a/b/c.bin", "ab/d.bin"]


async def choices(paths: list[str], shown: int | None = None) -> list[Choice]:
    tree, count = (await tree_of(Entry(path=path, url="", size=1) for path in paths))[:shown], len(paths)
    return choices_of(
        GroupPreview(name="", folder="", source="", file_count=count, total_bytes=count, tree=tree, changes=Changes())
    )


@pytest.mark.parametrize(("include", "exclude"), [([], []), (["*.bin"], []), ([], ["*.txt"])])
async def test_patterns_select_exactly_the_checked_files(include: list[str], exclude: list[str]) -> None:
    rows = await choices(list(filter(selector(include, exclude), PATHS)))
    for count in range(1, len(rows) + 1):
        for checked in combinations(rows, count):
            patterns = narrow_patterns(rows, {row.number for row in checked}, include, exclude)
            assert set(filter(selector(*patterns), PATHS)) == {row.path for row in checked}


async def test_shorter_patterns_are_chosen() -> None:
    rows = await choices(PATHS)
    inside = {row.number for row in rows if row.path.startswith("a/")}
    assert narrow_patterns(rows, inside, [], []) == (["a/"], [])
    assert narrow_patterns(rows, set(range(len(rows))) - inside, [], []) == ([], ["a/"])


async def test_files_that_a_preview_leaves_out_are_chosen_together() -> None:
    rows = await choices(["a", "b", "c", "d", "e"], shown=2)
    assert [(row.path, row.file_count) for row in rows] == [("a", 1), ("b", 1), ("", 3)]
    assert narrow_patterns(rows, {0, 1}, [], []) == (["a", "b"], [])
    assert narrow_patterns(rows, {2}, [], []) == ([], ["a", "b"])


@pytest.mark.parametrize("wanted", [set(), {0, 3}])
async def test_selection_without_patterns_is_refused(wanted: set[int]) -> None:
    rows = [Choice(number, path, 1, 1, 0) for number, path in enumerate(["a/1", "a/", "b/1", "b/"])]
    with pytest.raises(InvalidInput):
        narrow_patterns(rows, wanted, [], [])


def test_only_a_single_link_is_offered_as_a_folder() -> None:
    assert check_text("http://a.example/pub/\n")["only_link"]["may_be_folder"]
    assert not check_text("http://a.example/a.iso")["only_link"]["may_be_folder"]
    assert check_text("hf://org/model")["only_link"]["is_model"]
    mixed = check_text("hf://org/model\nhttp://a.example/pub/")
    assert (mixed["only_link"], mixed["links"], mixed["invalid"]) == (None, 1, 1)
