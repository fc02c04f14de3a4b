import pytest

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NotFound, NotReady
from ariacluster_node.state.commands import Assign, Move, Pause, Remove, Start, Submit
from ariacluster_node.storage.interface import Partial, PartialFile
from ariacluster_node.storage.partial_downloads import MAX_READ
from ariacluster_node.worker.handoff import HandoffSource
from tests.support.fakes.site import SPEC, FakeSite, SiteNode

A = "a" * 16
PARTIAL = Partial(files=(PartialFile("f", 5, ((0, 5),)), PartialFile("f.aria2", 3, ((0, 3),))))


class Stage:
    """Node `a` had begun the task; it was assigned to `b` as attempt 2."""

    def __init__(self, source: SiteNode, target: SiteNode) -> None:
        self.source, self.target = source, target
        self.busy: set[str] = set()
        self.handoff = HandoffSource(source.replica, source.storage, lambda task_id: task_id in self.busy)

    async def refuses(self, error: type[AriaClusterError], attempt: int = 2) -> None:
        for ask in (self.handoff.describe_partial(A, attempt), self.handoff.read(A, attempt, "f", 0, 5)):
            with pytest.raises(error) as raised:
                await ask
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
    assert await stage.handoff.describe_partial(A, 2) == PARTIAL
    assert await stage.handoff.read(A, 2, "f", 1, 3) == b"234"
    assert await stage.handoff.read(A, 2, "f.aria2", 0, 3) == b"abc"


async def test_block_can_be_read_after_restart(site: FakeSite) -> None:
    stage = await moved(site)
    assert await stage.handoff.read(A, 2, "f", 0, 5) == b"12345", "not checked yet"


async def test_files_are_not_read_while_aria2_may_write(site: FakeSite) -> None:
    stage = await moved(site)
    stage.busy.add(A)
    await stage.refuses(NotReady)
    stage.busy.clear()
    assert await stage.handoff.describe_partial(A, 2) == PARTIAL


async def test_unknown_attempt_is_asked_to_retry(site: FakeSite) -> None:
    stage = await begun(site)
    await stage.refuses(NotReady)
    with pytest.raises(NotReady):
        await stage.handoff.describe_partial("b" * 16, 1)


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


async def test_superseded_attempt_is_refused_during_read(site: FakeSite) -> None:
    stage = await moved(site)
    read = stage.source.storage.read

    async def overtaken(task_id: str, file: PartialFile, offset: int, length: int) -> bytes:
        data = await read(task_id, file, offset, length)
        stage.busy.add(task_id)
        return data

    stage.source.storage.read = overtaken  # type: ignore[method-assign]
    with pytest.raises(NotReady):
        await stage.handoff.read(A, 2, "f", 0, 5)


async def test_useless_partial_is_not_offered(site: FakeSite) -> None:
    stage = await moved(site)
    del stage.source.storage.staging[A]["f.aria2"]
    await stage.refuses(NotFound)


async def test_file_name_that_is_not_utf8_is_not_offered(site: FakeSite) -> None:
    stage = await moved(site)
    stage.source.storage.put(A, "\udcff", b"1")
    stage.source.storage.put(A, "\udcff.aria2", b"1")
    await stage.refuses(NotFound)


@pytest.mark.parametrize(("offset", "length"), [(0, 6), (5, 1), (0, 0), (0, MAX_READ + 1)])
async def test_block_must_be_within_file(site: FakeSite, offset: int, length: int) -> None:
    stage = await moved(site)
    with pytest.raises(InvalidInput):
        await stage.handoff.read(A, 2, "f", offset, length)


async def test_only_files_of_download_are_read(site: FakeSite) -> None:
    stage = await moved(site)
    with pytest.raises(NotFound):
        await stage.handoff.read(A, 2, "../../etc/passwd", 0, 1)
