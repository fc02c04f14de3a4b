"""A keeper compares its copy of a group with that of another node, which may lie."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, NotFound, NotReady, Unavailable
from ariacluster.domain.listing import Entry
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Result
from ariacluster_node.files.groups.group_copy import GroupCopy
from ariacluster_node.files.groups.group_transfer import TransferContext
from ariacluster_node.state.commands import Assign, Complete, SetFolder, Submit, UpdateSettings
from ariacluster_node.storage.interface import BatchRequest, FileRow, Rows, RowsRequest
from tests.support.fakes.site import FakeSite
from tests.support.models.group_cluster import GROUP, sync
from tests.unit.storage.steps import A, below, edit, write
from tests.unit.storage.test_group_parts import FIRST, on_disk, publish


class Pair:
    """The node `a` has downloaded the group for `b`."""

    def __init__(self, site: FakeSite) -> None:
        self.site = site
        self.sender, self.keeper = site.nodes.values()
        self.entries: dict[int, Entry] = {}

    async def _read_page(self, _listing: object, _index: int) -> dict[int, Entry]:
        return self.entries

    def copy(self) -> GroupCopy:
        node = self.keeper
        context = TransferContext(
            node.replica, node.disk.files, self.site.peers, node.bandwidth, asyncio.Semaphore(4), self._read_page
        )
        return GroupCopy(context, node.task(A), list)

    def lie_in_first_row(self, monkeypatch: pytest.MonkeyPatch, **fields: Any) -> None:
        async def fetch_rows(_address: str, request: RowsRequest) -> Rows:
            true = await self.sender.disk.files.rows(request)
            return replace(true, rows=true.rows | {1: FileRow(replace(true.rows[1].file, **fields))})

        monkeypatch.setattr(self.site.peers, "fetch_rows", fetch_rows)

    @property
    def arrived(self) -> dict[str, bytes]:
        return below(self.keeper.download_folder)


@pytest.fixture
async def pair() -> Pair:
    site = FakeSite()
    sender, _ = nodes = await site.up("ab")
    for node in nodes:
        assert await node.disk.problem() == ""
        await site.commit(SetFolder(node.me.id, node.disk.files.folder, False))
    await publish(sender.disk, FIRST)
    result = Result(total_bytes=6, file_count=2, manifest=A)
    await site.commit(Submit(A, replace(GROUP, deliver_to="b")), Assign(A, 1, sender.me.id, ""), Complete(A, 1, result))
    return Pair(site)


async def test_small_files_come_in_one_batch_and_only_once(pair: Pair) -> None:
    assert await pair.copy().match_result() and await pair.copy().match_result()
    assert pair.arrived == on_disk(FIRST)
    assert [name for name, _ in pair.site.peers.calls] == ["fetch_rows", "fetch_batch", "fetch_rows"]


async def test_file_with_other_digests_is_replaced_although_its_version_is_the_same(pair: Pair) -> None:
    await publish(pair.keeper.disk, {1: ("a", b"own")})
    assert await pair.copy().match_result()
    assert pair.arrived == on_disk(FIRST)


async def displace_older_version(pair: Pair, newer: bytes) -> None:
    """Give the keeper an older version of `a` under a numbered name, although its usual path is free again."""
    folder = pair.keeper.download_folder
    write(folder, {"set/a": b"the user's"})
    await publish(pair.keeper.disk, {1: ("a", b"one")})
    (folder / "set/a").unlink()
    await publish(pair.sender.disk, {1: ("a", newer)}, changed_at=1)
    pair.entries[1] = Entry(path="a", url="", changed_at=1)


async def test_outdated_displaced_file_does_not_take_its_usual_path(pair: Pair) -> None:
    await displace_older_version(pair, b"ONE")
    edit(pair.sender.download_folder / "set/a", b"x")  # The newer version can't arrive.
    with pytest.raises(Unavailable):
        await pair.copy().match_result()
    assert "set/a" not in pair.arrived


async def test_displaced_file_takes_its_usual_path_if_the_newer_version_has_the_same_bytes(pair: Pair) -> None:
    await displace_older_version(pair, b"one")
    assert await pair.copy().match_result()
    assert pair.arrived == on_disk(FIRST)


async def test_edited_file_of_the_sender_does_not_stop_the_others(pair: Pair) -> None:
    edit(pair.sender.download_folder / "set/a", b"x")
    with pytest.raises(Unavailable):
        await pair.copy().match_result()
    assert pair.arrived == {"set/sub/b": b"two"}


async def test_outdated_result_publishes_nothing(pair: Pair) -> None:
    copy = pair.copy()
    await pair.site.commit(sync(pair.keeper.task(A)))
    with pytest.raises(NotReady):
        await copy.match_result()
    assert pair.arrived == {}


async def test_batch_leaves_the_reserved_space_free(pair: Pair) -> None:
    await pair.site.commit(UpdateSettings(ClusterSettings(min_free=2**50)))
    with pytest.raises(Unavailable):
        await pair.copy().match_result()
    assert pair.arrived == {}


async def test_wrong_bytes_in_a_batch_are_fetched_again(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fetch_batch(_address: str, _request: BatchRequest) -> dict[int, bytes]:
        return {1: b"bad", 3: b"unasked"}

    monkeypatch.setattr(pair.site.peers, "fetch_batch", fetch_batch)
    assert await pair.copy().match_result()
    assert pair.arrived == on_disk(FIRST)


@pytest.mark.parametrize(
    "lie",
    [
        *({"name": name} for name in ("other/a", "/set/a", "set/../a", "set/../../a", "set/", "set/a\0", "set/./a")),
        {"size": -1},
        {"size": 2**64 - 1},
        {"modified": 2**64 - 1},
        {"digests": bytes(32)},
        {"digests": b"short"},
    ],
    ids=str,
)
async def test_false_row_is_an_error_and_puts_no_wrong_file_anywhere(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, lie: dict[str, Any]
) -> None:
    pair.lie_in_first_row(monkeypatch, **lie)
    with pytest.raises(AriaClusterError):
        await pair.copy().match_result()
    assert pair.arrived.items() <= {"set/sub/b": b"two"}.items()
    assert not (pair.keeper.download_folder.parent / "a").exists()


async def test_row_of_the_sender_says_nothing_about_this_folder(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.lie_in_first_row(monkeypatch, path="elsewhere", claim=2**63, is_borrowed=True, replaces="x", error="x")
    assert await pair.copy().match_result()
    assert pair.arrived == on_disk(FIRST)
    await pair.keeper.disk.files.delete(A)
    assert pair.arrived == {}


async def test_sender_that_hides_a_row_takes_nothing_away(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    await pair.copy().match_result()
    pair.lie_in_first_row(monkeypatch, path="")
    with pytest.raises(NotFound):
        await pair.copy().match_result()
    assert (await pair.keeper.disk.files.look(A)).files.keys() == {1, 2}
