"""Groups are synced at their intervals."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Copy, CopyRole, FailureKind, Result, Task, TaskState
from ariacluster.domain.task_spec import GroupSpec, SyncSchedule, TaskSpec
from ariacluster.messages import message
from ariacluster.protocol.groups import GroupCreate, SyncRequest
from ariacluster.protocol.requests import BulkRequest, TaskCreate, TaskFilter, TaskPatch
from ariacluster.protocol.task_resources import SyncScheduleResource
from ariacluster.units import DAY, MINUTE
from ariacluster_node.peers.passwords import create_lock
from ariacluster_node.sources.interface import Listing
from ariacluster_node.state import trust
from ariacluster_node.state.commands import Assign, Cancel, Complete, Fail, Pause, SetLock, Start
from ariacluster_node.state.file_locations import accepts_moved_files, folders_of
from ariacluster_node.storage.interface import FileRow, ManifestFile
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.tasks.submit import patched_schedule
from tests.support.fakes.lister import FakeLister, FakeListing
from tests.support.fakes.site import ROOM, FakeSite, SiteNode
from tests.support.waiting import until

LINK = "http://origin/d/"
HUB = "http://hub"


class Home(FakeSite):
    """The nodes `a` and `b`, which see the same server. `a` leads, and keeps the groups."""

    def __init__(self) -> None:
        super().__init__()
        self.listings: dict[str, FakeListing] = {}
        self.rows: dict[int, FileRow] = {}

    @property
    def node(self) -> SiteNode:
        return self.nodes["a"]

    @property
    def group(self) -> Task:
        return self.node.task_actions.find("d")

    @property
    def shown(self) -> SyncScheduleResource:
        group = self.node.task_actions.show("d").group
        assert group
        assert group.sync
        return group.sync

    def serve(self, commit: str = "", link: str = LINK, **sizes: int) -> None:
        entries = [Entry(path=name, url=link + commit + name, size=size, version="1") for name, size in sizes.items()]
        self.listings[link] = FakeListing("index", link.split("/")[-2], entries, commit)

    def serve_model(self, commit: str, *paths: str) -> None:
        entries = [Entry(path=path, url=f"{HUB}/o/d/resolve/{commit}/{path}", size=1, version="1") for path in paths]
        self.listings[f"{HUB}/o/d/tree/main"] = FakeListing("huggingface", "d", entries, commit)

    async def files(self) -> set[str]:
        return {entry.path async for entry in self.node.downloaded_files.entries(self.group) if not entry.is_dropped}

    async def add(self, link: str = LINK, sync_every: int | None = DAY, **fields: Any) -> None:
        await self.node.groups.add(GroupCreate(url=link, sync_every=sync_every, **fields), by_owner=False)

    async def download(self, name: str = "d") -> None:
        group = self.node.task_actions.find(name)
        attempt = group.attempt + 1
        entries = [entry async for entry in self.node.downloaded_files.entries(group)]
        for number, entry in enumerate(entries, 1):
            path = f"{name}/{entry.path}"
            file = ManifestFile(name=path, path=path, size=entry.size or 0, modified=0, changed_at=entry.changed_at)
            self.rows[number] = FileRow(replace(file, fingerprint="published"))
        result = Result(total_bytes=1, file_count=len(entries), manifest=group.id, attempt=attempt)
        await self.commit(
            Assign(group.id, attempt, self.node.me.id, ""),
            Start(group.id, attempt),
            Complete(group.id, attempt, result),
        )

    def move_away(self, number: int) -> None:
        self.rows[number] = FileRow(self.rows[number].file, fault=message("file_error.missing", name="x", node="a"))

    async def wait(self, seconds: float) -> list[str]:
        """Let time pass, run the checks that are due, and return the names of the nodes that have run them."""
        self.clock.advance(seconds)
        self.report_from("a", "b")
        due = [(node, group) for node in self.nodes.values() for group in node.sync_timer.due_groups()]
        for node, group in due:
            await node.sync_timer.check(group)
        await self.settled()
        return [node.me.name for node, _ in due]

    def events(self, kind: Kind) -> int:
        return sum(entry.kind is kind for entry in self.node.replica.state.history.entries)


@pytest.fixture
async def home(monkeypatch: pytest.MonkeyPatch) -> Home:
    home = Home()

    async def rows_of(*_: object) -> dict[int, FileRow]:
        return home.rows

    async def do_nothing(*_: object) -> None:
        pass

    for node in await home.up("ab"):
        assert isinstance(node.engine.lister, FakeLister)
        node.engine.lister.listings = home.listings
        monkeypatch.setattr(node.task_files, "rows", rows_of)
        monkeypatch.setattr(node.task_files, "refresh", do_nothing)
        monkeypatch.setattr(node.sync_timer, "_refresh_reports", do_nothing)
    home.serve(x=1)
    return home


@pytest.mark.parametrize("replaces", [False, True])
async def test_check_without_changes_leaves_no_trace(home: Home, replaces: bool) -> None:
    home.serve("first", x=1)
    await home.add(replace=replaces)
    await home.download()
    before, last_event = home.group, home.node.replica.state.history.seq
    home.serve("second", x=1)
    assert await home.wait(DAY - 1) == []
    assert await home.wait(1) == ["a"]
    assert replace(home.group, sync_check=None) == before
    assert home.node.replica.state.history.seq == last_event
    assert home.shown.checked_at.timestamp() == home.clock.now() / 1000


async def test_missed_checks_run_once_and_not_again_on_a_new_leader(home: Home) -> None:
    await home.add()
    await home.download()
    assert await home.wait(10 * DAY) == ["a"]
    await home.node.replica.consensus.transfer(to=home.nodes["b"].me.id, timeout=1)
    await until(lambda: home.nodes["b"].replica.leads_tasks)
    assert await home.wait(MINUTE) == []
    assert await home.wait(DAY) == ["b"]


async def test_pinned_group_is_checked_by_its_node(home: Home) -> None:
    await home.add()
    await home.download()
    await home.node.task_actions.edit("d", TaskPatch(node="b"))
    assert await home.wait(DAY) == ["b"]


async def test_folder_gets_new_files_and_reports_changed_ones(home: Home) -> None:
    await home.add()
    await home.download()
    home.serve(x=2, y=1)
    await home.wait(DAY)
    assert home.group.state is TaskState.PENDING
    await home.download()
    assert home.node.task_actions.show("d").attention == "outdated"
    assert [row.file.size for row in home.rows.values()] == [1, 1]
    await home.wait(DAY)
    assert (home.shown.problem_code, home.events(Kind.TASK_OUTDATED)) == ("sync.changed", 1)


@pytest.mark.parametrize("replaces", [False, True])
@pytest.mark.parametrize("is_dropped", [False, True])
async def test_new_version_of_a_moved_file_comes_only_with_replace(
    home: Home, replaces: bool, is_dropped: bool
) -> None:
    home.serve(x=1, y=1)
    await home.add(replace=replaces)
    await home.download()
    home.move_away(1)
    if is_dropped:
        await home.wait(DAY)
        await home.download()
        await home.wait(DAY)
        assert await home.files() == {"y"}
    home.serve(x=2, y=1)
    await home.wait(DAY)
    assert (await home.files(), home.shown.problem_code) == ({"x", "y"} if replaces else {"y"}, "")


async def test_copies_restore_a_moved_file(home: Home) -> None:
    home.serve(x=1, y=1)
    await home.add()
    await home.download()
    home.move_away(1)
    await home.node.task_actions.edit("d", TaskPatch(copies=2))
    await home.wait(DAY)
    assert (await home.files(), home.group.state) == ({"x", "y"}, TaskState.PENDING)


async def test_check_restores_the_file_of_a_model(home: Home) -> None:
    home.serve_model("first", "shard1", "shard2")
    await home.add("hf://o/d", hub=HUB)
    await home.download()
    home.move_away(1)
    await home.wait(DAY)
    assert (await home.files(), home.group.state) == ({"shard1", "shard2"}, TaskState.PENDING)


@pytest.mark.parametrize(("deleted", "comes_back"), [("a.safetensors", True), ("a-Q4_0.gguf", False)])
async def test_further_patterns_leave_no_half_model(home: Home, deleted: str, comes_back: bool) -> None:
    home.serve_model("first", deleted, "b", "c")
    await home.add("hf://o/d", sync_every=None, hub=HUB, exclude=["c"])
    await home.download()
    home.move_away(1)
    await home.add("hf://o/d", sync_every=None, hub=HUB, include=["c"])
    assert (deleted in await home.files()) == comes_back


@pytest.mark.parametrize("deleted", [(1,), (2,), (1, 2)])
async def test_further_patterns_leave_all_parts_of_a_gguf_file_or_none(home: Home, deleted: tuple[int, ...]) -> None:
    parts = ["a-00001-of-00002.gguf", "a-00002-of-00002.gguf"]
    home.serve_model("first", *parts, "c")
    await home.add("hf://o/d", sync_every=None, hub=HUB, exclude=["c"])
    await home.download()
    for number in deleted:
        home.move_away(number)
    await home.add("hf://o/d", sync_every=None, hub=HUB, include=["c"])
    assert await home.files() == ({"c"} if deleted == (1, 2) else {*parts, "c"})


async def test_removal_of_a_model_says_that_it_needs_the_internet_again(home: Home) -> None:
    home.serve_model("first", "weights")
    await home.add("hf://o/d", hub=HUB)
    await home.download()
    preview = await home.node.services.bulk_actions.run_action(
        BulkRequest(action="remove", matching=TaskFilter(ids=[home.group.id]), dry_run=True)
    )
    assert preview.removed_models == ["d"]
    assert "Without the internet" in await home.node.task_actions.remove("d")


@pytest.mark.parametrize("role", [CopyRole.KEEPER, CopyRole.LEAVING])
async def test_second_copy_counts_unless_its_node_was_removed(home: Home, role: CopyRole) -> None:
    await home.add()
    await home.download()
    folders = folders_of(home.node.replica.state.members)
    for folder, counts in (("removed", False), (home.nodes["b"].me.folder, True)):
        group = replace(home.group, copies=(*home.group.copies, Copy(folder=folder, role=role, arrived_at=1)))
        assert accepts_moved_files(group, folders) != counts


async def test_file_that_has_never_arrived_is_fetched_when_it_is_back_on_the_server(home: Home) -> None:
    home.serve(x=1, y=1)
    await home.add()
    await home.download()
    del home.rows[2]
    home.serve(x=1)
    await home.wait(DAY)
    assert await home.files() == {"x"}
    await home.download()
    home.serve(x=1, y=1)
    await home.wait(DAY)
    assert await home.files() == {"x", "y"}


async def test_check_waits_for_a_keeper(home: Home) -> None:
    await home.add()
    await home.download()
    state, keeper = home.node.replica.state, home.node.me.id
    state.put_member(replace(state.members[keeper], folder_away=True))
    assert await home.wait(DAY) == []
    state.put_member(replace(state.members[keeper], folder_away=False))
    assert await home.wait(0) == ["a"]


async def test_model_keeps_its_commit_until_it_may_be_replaced(home: Home) -> None:
    home.serve("first", x=1)
    await home.add()
    await home.download()
    before = home.group
    home.serve("second", x=2, y=1)
    await home.wait(DAY)
    assert (replace(home.group, sync_check=None), home.shown.problem_code) == (before, "sync.changed")
    await home.node.task_actions.edit("d", TaskPatch(sync_replaces=True))
    assert await home.wait(0) == ["a"]
    await home.download()
    assert [row.file.size for row in home.rows.values()] == [2, 1]
    assert home.node.task_actions.show("d").attention is None


async def test_scheduled_sync_stores_the_files_of_the_new_commit_for_the_mirror(home: Home) -> None:
    home.serve_model("first", "config")
    await home.add("hf://o/d", hub=HUB)
    await home.download()
    home.serve_model("second", "config", "weights")
    await home.wait(DAY)
    group = home.group.spec.group
    assert group
    tree = await home.node.listings.read_page(group.tree)
    assert (group.revision, [entry.path for entry in tree]) == ("second", ["config", "weights"])


async def test_model_gets_no_new_files_beside_those_that_its_commit_has_deleted(home: Home) -> None:
    home.serve("first", config=1, weights=2)
    await home.add()
    await home.download()
    home.serve("second", config=1, part1=1, part2=1)
    await home.wait(DAY)
    assert (home.group.state, home.shown.problem_code) == (TaskState.COMPLETED, "sync.changed")


@pytest.mark.parametrize("command", [None, Pause, Cancel])
async def test_running_or_stopped_group_is_left_alone(home: Home, command: type[Pause | Cancel] | None) -> None:
    await home.add()
    if command:
        await home.commit(command(home.group.id))
    assert await home.wait(2 * DAY) == []
    assert home.shown.next_check_at is None


async def test_group_that_is_canceled_during_its_check_stays_so(home: Home) -> None:
    await home.add()
    await home.commit(Assign(home.group.id, 1, home.node.me.id, ""))
    await home.commit(Fail(home.group.id, 1, FailureKind.LINK, 3, "Gone.", 0.5, permanent=True))
    failed = home.group
    await home.wait(DAY)
    assert home.group.state is TaskState.PENDING
    await home.commit(Cancel(failed.id))
    await home.node.sync_timer.check(replace(home.group, state=TaskState.FAILED))
    assert home.node.task_actions.show("d").status == "canceled"


async def test_failed_check_is_shown_and_repeated_with_growing_pauses(home: Home) -> None:
    await home.add()
    await home.download()
    home.listings.clear()
    await home.wait(DAY)
    task = home.node.task_actions.show("d")
    assert (task.status, task.attention, task.reason_code) == ("completed", "outdated", "sync.failed")
    assert [await home.wait(5 * MINUTE) for _ in range(3)] == [["a"], [], ["a"]]
    assert home.events(Kind.TASK_OUTDATED) == 1
    home.serve(x=1)
    await home.wait(20 * MINUTE)
    assert home.node.task_actions.show("d").attention is None


async def test_files_that_do_not_fit_are_a_problem(home: Home) -> None:
    await home.add()
    await home.download()
    home.serve(x=1, y=2 * ROOM)
    await home.wait(DAY)
    assert home.group.state is TaskState.COMPLETED
    assert home.shown.problem_values["error"]["code"] == "group.no_space"


async def test_silent_server_holds_up_no_other_group(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    home.serve(link="http://silent/s/", x=1)
    for link, name in (("http://silent/s/", "s"), (LINK, "d")):
        await home.add(link)
        await home.download(name)
    list_files = home.node.engine.lister.list_files

    async def list_slowly(spec: TaskSpec, **options: Any) -> Listing:
        if spec.out == "s":
            await asyncio.Event().wait()
        return await list_files(spec, **options)

    monkeypatch.setattr(home.node.engine.lister, "list_files", list_slowly)
    home.clock.advance(DAY)
    async with background_tasks(home.node.sync_timer.run()):
        await until(lambda: home.group.sync_check is not None)


@pytest.mark.parametrize("replaces", [False, True])
async def test_schedule_of_a_stranger_waits_for_a_review_after_the_lock(home: Home, replaces: bool) -> None:
    await home.add(replace=replaces)
    await home.download()
    for node in home.nodes.values():
        node.replica.state.put(trust.as_anonymous(home.group))
    await home.commit(SetLock(create_lock("a long password"), home.node.replica.state.access_version))
    home.serve(x=1, y=1)
    await home.wait(DAY)
    assert (home.group.state, home.shown.problem_code) == (TaskState.COMPLETED, "sync.unreviewed")
    await home.node.groups.sync("d", SyncRequest())
    assert home.group.state is (TaskState.PAUSED if replaces else TaskState.PENDING)
    assert home.group.spec.sync_schedule == SyncSchedule(DAY, replaces=False)
    assert not trust.needs_review(home.group, home.node.replica.state.members)


async def test_schedule_changes_only_on_request(home: Home) -> None:
    await home.add(replace=True)
    await home.add(sync_every=None)
    await home.node.task_actions.edit("d", TaskPatch(priority="high"))
    assert home.group.spec.sync_schedule == SyncSchedule(DAY, replaces=True)
    await home.add(sync_every=MINUTE)
    assert home.group.spec.sync_schedule == SyncSchedule(MINUTE, replaces=True)
    await home.node.task_actions.edit("d", TaskPatch(sync_every=None))
    assert not home.node.replica.state.scheduled


async def test_invalid_schedules_are_refused(home: Home) -> None:
    for seconds in (-1, 59, 2**70):
        with pytest.raises(InvalidInput, match="interval must be"):
            await home.add(sync_every=seconds)
    with pytest.raises(InvalidInput, match="Only a folder"):
        await home.node.groups.add(GroupCreate(text=f"{LINK}x", name="list", sync_every=DAY), by_owner=False)
    single = await home.node.submit(TaskCreate(url=f"{LINK}x"))
    with pytest.raises(InvalidInput, match="Only a folder"):
        await home.node.task_actions.edit(single.id, TaskPatch(sync_every=DAY))
    with pytest.raises(InvalidInput, match="not synced at an interval"):
        await home.node.task_actions.edit(single.id, TaskPatch(sync_replaces=True))


def test_download_of_the_mirror_gets_no_schedule() -> None:
    with pytest.raises(InvalidInput, match="add its link first"):
        patched_schedule(TaskSpec(urls=(LINK,), group=GroupSpec(is_for_hub_mirror=True)), TaskPatch(sync_every=DAY))


@pytest.mark.parametrize("replaces", [False, True])
async def test_check_follows_a_quantization_that_is_split(home: Home, replaces: bool) -> None:
    home.serve_model("first", "m-Q4_K_M.gguf", "m-Q8_0.gguf", "mmproj-F16.gguf")
    await home.add("hf://o/d:Q4_K_M", hub=HUB, replace=replaces, exclude=["mmproj*"])
    await home.download()
    parts = {f"Q4_K_M/m-0000{number}-of-00002.gguf" for number in (1, 2)}
    home.serve_model("second", *parts, "m-Q8_0.gguf", "mmproj-F16.gguf")
    await home.wait(DAY)
    assert await home.files() - {"m-Q4_K_M.gguf"} == (parts if replaces else set())
    assert home.shown.problem_code == ("" if replaces else "sync.changed")


async def test_sync_fails_while_a_quantization_is_gone(home: Home) -> None:
    home.serve_model("first", "m-Q4_K_M.gguf", "mmproj-F16.gguf")
    await home.add("hf://o/d:Q4_K_M", hub=HUB, replace=True)
    await home.download()
    home.serve_model("second", "m-Q8_0.gguf", "mmproj-F16.gguf")
    await home.wait(DAY)
    assert "--exclude :Q4_K_M" in home.shown.problem
    assert home.group.spec.group
    assert home.group.spec.group.revision == "first"
    await home.add("hf://o/d:Q8_0", hub=HUB, replace=True)
    await home.node.groups.sync("d", SyncRequest(exclude=[":Q4_K_M"]))
    assert "m-Q8_0.gguf" in await home.files()


async def test_file_that_a_crash_has_kept_from_being_published_is_not_taken_for_a_moved_one(home: Home) -> None:
    home.serve(x=1, y=1)
    await home.add()
    await home.download()
    home.rows[1] = FileRow(replace(home.rows[1].file, fingerprint=""))
    home.move_away(1)
    await home.wait(DAY)
    assert (await home.files(), home.group.state) == ({"x", "y"}, TaskState.PENDING)


async def test_check_fails_if_the_patterns_match_nothing_in_the_new_commit(home: Home) -> None:
    home.serve_model("first", "a.json")
    await home.add("hf://o/d", hub=HUB, replace=True, include=["*.json"])
    await home.download()
    home.serve_model("second", "a.yaml")
    await home.wait(DAY)
    assert "leave out all files" in home.shown.problem


@pytest.mark.parametrize(
    ("patterns", "before", "after"),
    [
        ({"include": ["*.bin", "*.json"]}, "m.bin", "m.safetensors"),
        ({"include": ["*.bin", "*.json"]}, "m.bin args.bin", "m.safetensors args.bin"),
        ({"exclude": ["*.safetensors"]}, "m.bin m.safetensors", "m.safetensors"),
        ({"exclude": ["new/*"]}, "m.safetensors", "new/m.safetensors"),
        ({"include": ["unet/*", "*.bin"]}, "unet/m.bin vae/m.bin", "unet/m.safetensors vae/m.safetensors"),
        ({"include": ["data/*", "*.json"]}, "data/train.parquet", "v2/train.parquet"),
    ],
)
async def test_update_that_would_leave_a_model_without_weights_is_refused(
    home: Home, patterns: dict[str, list[str]], before: str, after: str
) -> None:
    home.serve_model("first", "config.json", *before.split())
    await home.add("hf://o/d", hub=HUB, replace=True, **patterns)
    await home.download()
    files = await home.files()
    home.serve_model("second", "config.json", *after.split())
    with pytest.raises(InvalidInput) as refusal:
        await home.node.groups.sync("d", SyncRequest(replace=True))
    assert refusal.value.message.startswith("group.weights_gone")
    await home.wait(DAY)
    assert "`--include` for the new weights" in home.shown.problem
    assert await home.files() == files


@pytest.mark.parametrize(
    ("before", "after", "is_refused"),
    [
        ({"m.bin": 900}, {"args.bin": 1}, True),
        ({"m.gguf": 900, "mmproj.gguf": 200}, {"mmproj-2.gguf": 200}, True),
        ({"m.msgpack": 900}, {}, True),
        ({"m.bin": 900, "optimizer.pt": 1800}, {"new.nemo": 900, "optimizer.pt": 1800}, True),
        ({"m.gguf": 900, "mmproj.gguf": 1100}, {"new.nemo": 900, "mmproj-2.gguf": 1100}, True),
        ({"m.bin": 900}, {"half.bin": 450}, False),
        ({"m.bin": 900}, {"moved/m.bin": 900}, False),
        ({"m.bin": 900, "args.bin": 1}, {"m.bin": 900}, False),
        ({"m.bin": 900, "m.safetensors": 900}, {"m.safetensors": 900}, False),
    ],
)
async def test_sizes_tell_whether_lost_weights_have_a_successor(
    home: Home, before: dict[str, int], after: dict[str, int], is_refused: bool
) -> None:
    def serve(commit: str, sizes: dict[str, int]) -> None:
        entries = [
            Entry(path=path, url=f"{HUB}/o/d/resolve/{commit}/{path}", size=size << 15, version="1")
            for path, size in (sizes | {"config.json": 1, "m.nemo": 900}).items()
        ]
        home.listings[f"{HUB}/o/d/tree/main"] = FakeListing("huggingface", "d", entries, commit)

    serve("first", before)
    await home.add("hf://o/d", hub=HUB, replace=True, exclude=["*.nemo"])
    await home.download()
    serve("second", after)
    await home.wait(DAY)
    assert await home.files() == {"config.json", *(before if is_refused else after)}


@pytest.mark.parametrize("wants_new", [False, True])
async def test_advice_for_renamed_weights_updates_the_model(home: Home, wants_new: bool) -> None:
    home.serve_model("first", "config.json", "m.bin")
    await home.add("hf://o/d", hub=HUB, include=["*.bin", "*.json"])
    await home.download()
    home.serve_model("second", "config.json", "m.safetensors")
    if wants_new:
        await home.add("hf://o/d", hub=HUB, replace=True, include=["*.safetensors"])
    else:
        await home.node.groups.sync("d", SyncRequest(replace=True, exclude=["m.bin"]))
    assert await home.files() == ({"config.json", "m.safetensors"} if wants_new else {"config.json"})
