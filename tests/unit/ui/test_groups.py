"""Check boxes as patterns, links that may be folders, and the actions and files of a group."""

from itertools import combinations, cycle
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.listing import Entry
from ariacluster.domain.path_patterns import selector
from ariacluster.protocol.groups import Changes, GroupPreview, GroupResult, Paths
from ariacluster.protocol.task_resources import (
    BulkResult,
    GroupResource,
    TaskFileResource,
    TaskFilesResource,
    TaskResource,
)
from ariacluster_node.groups.preview import Tree
from ariacluster_ui.actions import save_to
from ariacluster_ui.actions.confirm_and_undo import ManyTasks
from ariacluster_ui.pages.group_files import GroupFiles
from ariacluster_ui.presenters.groups import Choice, choices_of, narrow_patterns, replace_action, result_text
from ariacluster_ui.presenters.link_check import check_text
from ariacluster_ui.presenters.tasks import detail_row
from tests.support.resources import task

PATHS = ["*.bin", "a.bin", "a/[1].bin", "a/1.bin", "a/b/?.txt", "a/b/c.bin", "ab/d.bin"]


async def choices(paths: list[str], shown: int | None = None) -> list[Choice]:
    folder = Tree()
    for path in paths:
        folder.add(Entry(path=path, url="", size=1))
    tree, count = folder.entries()[:shown], len(paths)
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


def failed_group(completed: int, failed: int, **changes: Any) -> TaskResource:
    counts = {status: count for status, count in {"completed": completed, "failed": failed}.items() if count}
    return task(
        1, status="failed", group=GroupResource(file_count=completed + failed, files_by_status=counts), **changes
    )


@pytest.mark.parametrize(
    ("group", "actions"),
    [
        (failed_group(5, 100), ["retry", "exclude_failed"]),
        (failed_group(5, 101), ["retry"]),
        (failed_group(0, 3), ["retry"]),
        (failed_group(5, 0, needs_login=True), ["log_in", "retry"]),
        (failed_group(5, 0, needs_link=True), ["retry"]),
    ],
)
def test_failed_group_offers_what_may_complete_it(group: TaskResource, actions: list[str]) -> None:
    row = detail_row(group)
    assert row["advice"]["actions"] == actions
    assert "log_in" in row["actions"] and "relink" not in row["actions"]


def test_adding_again_says_what_it_has_changed() -> None:
    def text(changes: Changes, *keepers: str) -> str:
        return result_text(GroupResult(task=task(1, name="llama"), changes=changes, new_keepers=list(keepers)))

    assert text(Changes()) == "No new files for llama"
    assert text(Changes(), "laptop") == "llama will also be kept on laptop"
    assert text(Changes(dropped=Paths(count=2))) == "llama no longer needs 2 files"


async def test_rare_files_of_a_large_group_are_found_but_refreshed_less_often() -> None:
    file = TaskFileResource(index=25_000, path="", name="set/a/b", length=1, available=0, status="downloading")
    pages = [TaskFilesResource(id="", next_after=after) for after in (10_000, 20_000)]
    layout, group = MagicMock(), task(1, name="set", status="downloading")
    requests = layout.store.client.files = AsyncMock(
        side_effect=cycle([*pages, TaskFilesResource(id="", files=[file])])
    )
    files = GroupFiles(layout)
    await files.show(group, {"show": "downloading"})
    assert [row["path"] for row in layout.send.call_args.args[0]["rows"]] == ["a/b"]
    assert [call.kwargs["after"] for call in requests.call_args_list] == [0, 10_000, 20_000]
    requests.reset_mock()
    for number in range(1, 31):
        await files.refresh(task(1, name="set", status="downloading", completed_bytes=number))
    assert requests.call_count == 30


def test_sync_offers_to_replace_an_earlier_download_although_nothing_has_changed() -> None:
    assert replace_action(task(1), Changes()) == ""
    waiting = task(1, reason_code="storage.no_room_beside_older")
    assert replace_action(waiting, Changes()) == "Replace the earlier download"


def test_file_on_the_hub_is_a_model_only_if_it_is_alone() -> None:
    page = "https://mirror.example/org/model/blob/main/a.bin"
    link = check_text(page, "https://mirror.example")["only_link"]
    assert (link["is_model"], link["may_be_folder"], link["is_folder"]) == (True, True, False)
    assert check_text("hf.co/org/model:Q4_K_M")["only_link"]["is_folder"]
    several = check_text("hf.co/org/model/blob/main/a\nhttps://hf.co/org/model/resolve/main/b\nhf://org/model/c")
    assert (several["links"], several["invalid"]) == (3, 0)


async def test_files_of_a_quantization_are_left_out_by_exclude() -> None:
    rows = await choices(["m.gguf", "mmproj-F16.gguf"])
    assert narrow_patterns(rows, {rows[0].number}, [], [], may_include=False) == ([], ["mmproj-F16.gguf"])


async def test_save_to_changes_and_counts_a_folder_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A copy makes a completed folder `delivering`, so it matches both requests."""
    store, open_dialog, on_saved = MagicMock(), MagicMock(), AsyncMock()
    store.client.bulk_action = AsyncMock(return_value=BulkResult(done_count=1, refused_count=0, done=["a"], refused=[]))
    monkeypatch.setattr(save_to, "open_dialog", open_dialog)
    save_to.ask_for_many(store, ManyTasks.with_ids(["a"]), on_saved)
    await open_dialog.call_args.kwargs["submit"]({"deliver_to": "nas"})
    assert (on_saved.call_args.args[0].changed.number, store.client.bulk_action.call_count) == (1, 1)
