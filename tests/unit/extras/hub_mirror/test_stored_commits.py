"""Which commit a name stands for without the hub, and which of its files a link names."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.hub_links import DEFAULT_HUB, parse_link
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import MAX_COMMITS, GroupSpec, StoredCommit, TaskSpec
from ariacluster_node.extras.hub_mirror.known_models import records_of
from ariacluster_node.groups.model_commits import with_commit
from ariacluster_node.sources.hugging_face import listing_of_commit

MODEL = parse_link("hf://org/model", DEFAULT_HUB)


def of_mirror(*commits: StoredCommit) -> GroupSpec:
    """Return a group of the hub mirror that has recorded these commits, in this order."""
    group = GroupSpec(is_for_hub_mirror=True)
    for commit in commits:
        group = with_commit(group, commit)
    return group


def commits_for(revision: str, *groups: GroupSpec) -> list[str]:
    task = Task(id="t", spec=TaskSpec(urls=()), seq=0, created_at=0, updated_at=0)
    tasks = [(replace(task, spec=TaskSpec(urls=(), group=group)), MODEL) for group in groups]
    return [record.commit.id for record in records_of(revision, tasks)]


def test_group_remembers_its_last_commits_with_their_trees() -> None:
    commits = [StoredCommit(str(number), f"tree {number}") for number in range(MAX_COMMITS + 1)]
    group = of_mirror(*commits, StoredCommit("1"))
    assert group.commits == (commits[1], *reversed(commits[2:]))


def test_main_branch_outlasts_a_look_at_the_history() -> None:
    group = of_mirror(StoredCommit("a", refs={"main": 1}), *(StoredCommit(str(n)) for n in range(2 * MAX_COMMITS)))
    assert (len(group.commits), commits_for("main", group)) == (MAX_COMMITS, ["a"])


def test_branch_leads_to_the_commit_that_the_hub_has_named_last() -> None:
    moved = StoredCommit("a", refs={"main": 1}), StoredCommit("b", refs={"main": 3})
    assert commits_for("main", of_mirror(*moved, StoredCommit("a", refs={"main": 1, "v1": 4}))) == ["b", "a"]
    assert commits_for("main", of_mirror(*moved, StoredCommit("a", refs={"main": 4}))) == ["a", "b"]
    assert commits_for("main", of_mirror(*moved), GroupSpec(revision="own", revision_at=2)) == ["b", "own", "a"]


def test_branch_of_a_fork_cannot_stand_in_for_a_commit() -> None:
    fork = of_mirror(StoredCommit("shared"), StoredCommit("planted", refs={"shared": 1}))
    assert commits_for("shared", fork) == ["shared"]


SHARDS = ["w-00001-of-00002.safetensors", "w-00002-of-00002.safetensors", "w.safetensors.index.json"]
PATHS = ["a", *(f"onnx/{name}" for name in ("b", *SHARDS))]


@pytest.mark.parametrize(
    ("path", "name", "expected"),
    [("", "model", PATHS), ("onnx", "model-onnx", ["b", *SHARDS]), (f"onnx/{SHARDS[0]}", "model-onnx-w", SHARDS)],
)
async def test_link_names_the_same_files_as_at_the_hub(path: str, name: str, expected: list[str]) -> None:
    files = {path: Entry(path=path, url="") for path in PATHS}
    listing = await listing_of_commit(MODEL._replace(path=path), files)
    assert listing is not None
    assert (listing.name, sorted(entry.path for _, entry in listing.entries)) == (name, expected)
    # A part of a repository must not pass for all of it.
    assert bool(listing.tree) == (not path)
