"""A small request causes little work, however many tasks it concerns and however short its answer is."""

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
import pytest

from ariacluster.domain.documents.metalink import V4, read_metalink
from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.task import Result
from ariacluster.protocol.requests import BulkRequest, ImportRequest, TaskCreate, TaskFilter, TaskPatch
from ariacluster_node.extras.aria2_rpc import bounded_response, tell_status, xml_rpc
from tests.support.fakes.site import FakeSite, SiteNode, site_with_tasks
from tests.unit.extras.aria2_rpc.test_methods import served

PENDING = TaskFilter(status=["pending"])


@pytest.fixture
async def site() -> FakeSite:
    return await site_with_tasks(100)


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["m"]


@contextmanager
def memory_below(megabytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < megabytes * 1_000_000
    finally:
        tracemalloc.stop()


def links(count: int) -> str:
    return "".join(f"http://origin/new-{n}\n" for n in range(count))


async def test_defaults_of_a_list_are_not_copied_for_all_tasks_at_once(node: SiteNode) -> None:
    request = ImportRequest(text=links(200), defaults=TaskCreate(headers=[""] * 30_000))
    with memory_below(10):
        assert (await node.services.submissions.import_list(request, None)).refused == 200


async def test_list_that_expands_too_much_is_refused(node: SiteNode) -> None:
    for request in (
        ImportRequest(text=links(400), defaults=TaskCreate(headers=[""] * 30_000)),
        ImportRequest(text=f"dir={'./' * 50_000}\nout=a/b\n{links(400)}"),
    ):
        with pytest.raises(PayloadTooLarge):
            await node.services.submissions.import_list(request, None)


async def test_bulk_edit_has_a_limit_for_all_tasks_together(node: SiteNode) -> None:
    def edit(options: int) -> BulkRequest:
        changes = TaskPatch(options=dict.fromkeys(map(str, range(options)), "1"))
        return BulkRequest(action="edit", matching=PENDING, changes=changes)

    with pytest.raises(PayloadTooLarge):
        await node.services.bulk_actions.run_action(edit(40_000))
    with memory_below(10):
        assert (await node.services.bulk_actions.run_action(edit(5_000))).refused_count == 100


async def test_repeated_conditions_of_a_filter_count_once(node: SiteNode) -> None:
    parse = node.services.task_query.parse_filter
    assert parse(TaskFilter(ids=["a"] * 99, tag=["a"] * 99, q="a " * 99)) == parse(
        TaskFilter(ids=["a"], tag=["a"], q="a")
    )
    with pytest.raises(InvalidInput):
        parse(TaskFilter(q=" ".join(map(str, range(99)))))


async def test_calls_without_effect_have_a_time_limit(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounded_response, "MAX_WORK_S", 0.0)
    calls = [("pause", f"{1:016x}"), ("pause", f"{2:016x}"), ("pause", "abc"), ("tellStatus", "abc")]
    async with served(site) as rpc:
        _, answers = await rpc.post([{"id": 1, "method": f"aria2.{name}", "params": [gid]} for name, gid in calls])
        assert len(await rpc.call("tellWaiting", 0, 100)) == 100, "a call that has started is completed"
    errors = [answer.get("error", {}).get("message") for answer in answers]
    assert errors == [None, None, "GID abc is not found", bounded_response.TOO_MANY_CALLS]


async def test_size_that_a_member_reports_makes_no_huge_bitfield(node: SiteNode) -> None:
    task = node.replica.state.tasks[f"{0:016x}"]
    with memory_below(10):
        tell_status.status_of(msgspec.structs.replace(task, result=Result(total_bytes=2**47, file_count=1)))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_tag_with_countless_attributes_is_not_parsed(encoding: str) -> None:
    document = f"<a {' '.join(f'a{n}={chr(34) * 2}' for n in range(300_000))}/>".encode(encoding)
    with memory_below(10):
        with pytest.raises(InvalidInput):
            read_metalink(document)
        with pytest.raises(xml_rpc.InvalidXml):
            xml_rpc.parse_call(document)


def test_long_text_is_parsed() -> None:
    text = "a" * 5_000_000
    call = f"<methodCall><methodName>m</methodName><params><param><value>{text}</value></param></params></methodCall>"
    assert xml_rpc.parse_call(call.encode()).parameters == [text]
    file = f'<file name="a"><description>{text}</description><url>http://origin/a</url></file>'
    assert read_metalink(f'<metalink xmlns="{V4}">{file}</metalink>'.encode()).files
