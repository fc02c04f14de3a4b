"""Files of tasks, requested through any node."""

import hashlib
from contextlib import nullcontext
from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, NotFound, NotReady, Unavailable
from ariacluster.domain.task import Copy, Task
from ariacluster_node.aria2.interface import Job
from ariacluster_node.files.resumed_reads import Blocks
from ariacluster_node.state.commands import Assign, SetFolder, Start, Submit, Withdraw
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.worker.attempt_results import attempt_completed
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.missing_paths import missing_path
from tests.support.single_calls import add
from tests.support.waiting import until

A, N = "a" * 16, "n" * 8


@pytest.fixture
async def site() -> FakeSite:
    """The node `n` downloads the file `f`."""
    site = await FakeSite.with_nodes("mno")
    await site.commit(Submit(A, SPEC), Assign(A, 1, N, ""), Start(A, 1))
    await add(site.nodes["n"].downloader, Job(gid=A, urls=("http://o/f",), folder=Path("/x"), out="f"))
    site.report_from("m", "n", "o")
    return site


async def complete(site: FakeSite, *paths: str) -> None:
    receipt = await site.nodes["n"].publish(A, dict.fromkeys(paths, b"content"))
    await site.commit(SetFolder(N, receipt.folder, False), attempt_completed(site.leader().task(A), receipt))


async def test_any_node_lists_files_of_another(site: FakeSite) -> None:
    await complete(site, "f", "g")
    for node in site.nodes.values():
        listed = await node.task_files.list_files(node.task(A), forwarded=False)
        assert (listed.node and listed.node.name, listed.online, listed.total_bytes) == ("n", True, 14)
        assert [(file.index, file.path, file.available) for file in listed.files] == [(1, "f", 7), (2, "g", 7)]


async def test_files_of_offline_node_name_it_and_when_it_was_seen(site: FakeSite) -> None:
    await complete(site, "f")
    site.clock.advance(3600)
    site.report_from("m", "o")
    site.consensus.cut(N)
    site.peers.unreachable.add("n:8000")
    node = site.nodes["m"]
    listed = await node.task_files.list_files(node.task(A), forwarded=False)
    assert (listed.node and listed.node.name, listed.online) == ("n", False)
    assert listed.last_seen is not None
    assert [(file.path, file.length, file.available) for file in listed.files] == [("f", 7, 0)]
    with pytest.raises(Unavailable, match=r"on n, which is offline, last seen \d{4}-"):
        node.task_files.nodes_to_ask(node.task(A), forwarded=False)


async def test_request_is_forwarded_once(site: FakeSite) -> None:
    await complete(site, "f")
    node = site.nodes["m"]
    assert node.task_files.nodes_to_ask(node.task(A), forwarded=False) == [N]
    with pytest.raises(NotReady):
        node.task_files.nodes_to_ask(node.task(A), forwarded=True)


async def test_waiting_task_has_no_files(site: FakeSite) -> None:
    await site.commit(Submit("b" * 16, SPEC))
    node = site.nodes["n"]
    assert (await node.task_files.list_files(node.task("b" * 16), forwarded=False)).files == []
    with pytest.raises(NotFound, match="no files yet"):
        node.task_files.nodes_to_ask(node.task("b" * 16), forwarded=False)


async def test_unknown_file_number(site: FakeSite) -> None:
    await complete(site, "f")
    node = site.nodes["n"]
    for index in (0, 2):
        with pytest.raises(NotFound, match="It has 1"):
            await node.task_files.open(node.task(A), index)
    with pytest.raises(NotFound):
        await node.task_files.archive(node.task(A), {1, 2})


async def test_changed_file_is_not_opened(site: FakeSite) -> None:
    await complete(site, "f")
    node = site.nodes["n"]
    (node.download_folder / "f").write_bytes(b"changed by its owner")
    with pytest.raises(Conflict):
        await node.task_files.open(node.task(A), 1)
    await site.settled()
    assert [copy.state for copy in node.task(A).copies] == ["damaged"]


@pytest.mark.parametrize("is_right", [True, False])
async def test_running_file_gets_its_last_block_only_with_the_right_checksum(site: FakeSite, is_right: bool) -> None:
    async def blocks() -> Blocks:
        yield b"a"
        yield b"b"

    checksum = f"sha-256={hashlib.sha256(b'ab' if is_right else b'').hexdigest()}"
    files, received = site.nodes["n"].task_files, b""
    task = replace(site.nodes["n"].task(A), spec=replace(SPEC, checksum=checksum))
    outcome = nullcontext() if is_right else pytest.raises(Conflict, match="checksum")
    with outcome:
        async for block in files.verified(task, "first", 2, blocks()):
            received += block
    assert received == (b"ab" if is_right else b"a")
    with outcome:
        files.check_not_rejected(task, "first")
    files.check_not_rejected(task, "second")


@pytest.mark.parametrize(("size", "error"), [(7, NotReady), (0, NotFound)])
async def test_reader_waits_between_two_attempts_if_the_size_is_known(
    site: FakeSite, size: int, error: type[Exception]
) -> None:
    await site.commit(Withdraw(A, 1, "moved"))
    node = site.nodes["m"]
    with pytest.raises(error):
        node.task_files.nodes_to_ask(replace(node.task(A), size=size), forwarded=False)


async def test_archive_needs_completed_task(site: FakeSite) -> None:
    with pytest.raises(Conflict, match="not completed"):
        await site.nodes["n"].task_files.archive(site.nodes["n"].task(A), ())


async def test_node_without_path_is_not_asked_for_files(site: FakeSite) -> None:
    await complete(site, "f")
    node = site.nodes["m"]
    node.node_status.missing_paths = (missing_path(node.me.id, N, is_raft_only=True),)
    assert node.task_files.nodes_to_ask(node.task(A), forwarded=False) == [N]
    node.node_status.missing_paths = (missing_path(node.me.id, N),)
    with pytest.raises(Unavailable, match="on n, which m can't reach"):
        node.task_files.nodes_to_ask(node.task(A), forwarded=False)


async def test_copy_waits_for_its_path_and_then_arrives(site: FakeSite) -> None:
    await complete(site, "f")
    node = site.nodes["m"]
    await node.disk.problem()  # This creates the marker of the folder.
    fetcher, folder = node.folder_reconciler.fetcher, node.adapters.stored_files.folder
    node.node_status.missing_paths = (missing_path(node.me.id, N),)
    await site.commit(SetFolder(node.me.id, folder, False))
    await node.task_actions.copy(A, node.replica.state.members[node.me.id])
    fetch, tries = fetcher.fetch, []

    async def counted(task: Task, copy: Copy) -> None:
        await fetch(task, copy)
        tries.append(task.id)

    fetcher.fetch = counted
    async with background_tasks(node.folder_reconciler.run()):
        await until(lambda: bool(tries))
        waiting = node.task_actions.show(A)
        assert (waiting.attention, waiting.delivering) == ("no_path", True)
        assert waiting.transfers[0].reason_code == "unavailable.no_path"
        node.node_status.missing_paths = ()
        await until(lambda: len(node.task_actions.show(A).locations) == 2)
