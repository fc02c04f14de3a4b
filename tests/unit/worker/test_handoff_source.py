import pytest

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotFound, NotReady
from ariacluster_node.cluster.peer_client import FilesKind, FilesRef
from ariacluster_node.state.commands import Assign, Move, Pause, Remove, Start, Submit
from ariacluster_node.storage.interface import Inventory, Source
from ariacluster_node.storage.transfer import FAST_PIECE_BYTES, whole_file
from ariacluster_node.worker.handoff import HandoffSource
from tests.support.control_file import control_file
from tests.support.fakes.download_storage import MemorySource
from tests.support.fakes.site import SPEC, FakeSite, SiteNode

A = "a" * 16
PARTIAL = Inventory(files=(whole_file("f", 5), whole_file("f.aria2", 3)))


class Stage:
    """Node `a` had begun the task; it was assigned to `b` as attempt 2."""

    def __init__(self, source: SiteNode, target: SiteNode) -> None:
        self.source, self.target = source, target
        self.busy: set[str] = set()
        self.handoff = HandoffSource(source.replica, source.storage, lambda task_id: task_id in self.busy)

    async def offered(self, attempt: int = 2) -> Source:
        return await self.handoff.source(FilesRef(A, FilesKind.PARTIAL, str(attempt)))

    async def refuses(self, error: type[AriaClusterError], attempt: int = 2) -> None:
        with pytest.raises(error) as raised:
            await self.offered(attempt)
        assert raised.type is error


async def begun(site: FakeSite) -> Stage:
    source, target = await site.up("ab")
    await site.commit(Submit(A, SPEC), Assign(A, 1, source.me.id, ""), Start(A, 1))
    await source.storage.open(A, discard_existing=True)
    source.storage.put(A, "f", b"12345")
    source.storage.put(A, "f.aria2", b"abc")
    return Stage(source, target)


async def moved(site: FakeSite) -> Stage:
    stage = await begun(site)
    await site.commit(Move(A, 2, stage.target.me.id, "", transfer=True))
    return stage


@pytest.fixture
def site() -> FakeSite:
    return FakeSite()


async def test_partial_download_is_listed_and_read(site: FakeSite) -> None:
    stage = await moved(site)
    assert await (await stage.offered()).inventory() == PARTIAL
    assert await (await stage.offered()).read(1, 1, 3) == b"234"
    assert await (await stage.offered()).read(2, 0, 3) == b"abc"


async def test_files_are_not_read_while_aria2_may_write(site: FakeSite) -> None:
    stage = await moved(site)
    await stage.offered()
    stage.busy.add(A)
    await stage.refuses(NotReady)
    stage.busy.clear()
    assert await (await stage.offered()).inventory() == PARTIAL


async def test_unknown_attempt_is_asked_to_retry(site: FakeSite) -> None:
    stage = await begun(site)
    await stage.refuses(NotReady)
    with pytest.raises(NotReady):
        await stage.handoff.source(FilesRef("b" * 16, FilesKind.PARTIAL, "1"))


async def test_ended_attempt_gets_nothing(site: FakeSite) -> None:
    stage = await moved(site)
    await site.commit(Move(A, 3, stage.source.me.id, "", transfer=True))
    await stage.refuses(NotFound)
    await stage.refuses(NotFound, attempt=3)  # it is this node's own


async def test_paused_or_removed_task_is_not_handed_off(site: FakeSite) -> None:
    stage = await moved(site)
    await site.commit(Pause(A))
    await stage.refuses(NotFound)
    await site.commit(Remove(A))
    await stage.refuses(NotFound)


async def test_files_are_refused_if_aria2_starts_while_they_are_listed(site: FakeSite) -> None:
    stage = await moved(site)
    list_files = stage.source.storage.partial_source

    async def overtaken(task_id: str) -> MemorySource | None:
        stage.busy.add(task_id)
        return await list_files(task_id)

    stage.source.storage.partial_source = overtaken
    await stage.refuses(NotReady)


async def test_useless_partial_is_not_offered(site: FakeSite) -> None:
    stage = await moved(site)
    del stage.source.storage.staging[A]["f.aria2"]
    await stage.refuses(NotFound)


async def on_disk(site: FakeSite, name: str) -> Stage:
    """Offer a real partial download with this name."""
    stage = await moved(site)
    data = await stage.source.disk.open(A, discard_existing=True)
    (data / name).write_bytes(b"12345")
    (data / f"{name}.aria2").write_bytes(control_file(10, piece=5, have=(0,)))
    stage.handoff = HandoffSource(stage.source.replica, stage.source.disk, lambda _: False)
    return stage


async def test_file_name_that_is_not_utf8_is_not_offered(site: FakeSite) -> None:
    await (await on_disk(site, "\udcff")).refuses(NotFound)


@pytest.mark.parametrize(("number", "offset"), [(0, 0), (3, 0), (1, 5), (1, 10**18 - 1)])
async def test_only_bytes_of_the_download_are_read(site: FakeSite, number: int, offset: int) -> None:
    source = await (await on_disk(site, "f")).offered()
    with pytest.raises(AriaClusterError):
        await source.read(number, offset, 1)


@pytest.mark.parametrize("length", [0, FAST_PIECE_BYTES + 1])
async def test_length_of_a_piece_is_limited(site: FakeSite, length: int) -> None:
    server = (await moved(site)).source.transfer_server
    with pytest.raises(InvalidInput):
        await server.read(FilesRef(A, FilesKind.PARTIAL, "2"), 1, 0, length)
