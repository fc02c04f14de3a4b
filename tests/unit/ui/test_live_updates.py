"""Updates from the web app to its tabs: only changes, only the page's topics, within the budget."""

from typing import Any

import msgspec
import pytest

from ariacluster.protocol import events
from ariacluster.protocol.cluster_resources import FlowResource, HistoryEntry, SpeedHistoryResource
from ariacluster.time_zones import to_datetime
from ariacluster_ui.live_updates import FASTEST, FLOWS, NODE_STATS, Publisher, Tab, changed_fields, to_javascript
from ariacluster_ui.store import Store
from tests.support.fakes.site import FakeSite
from tests.support.resources import node, running, task


class FakeClient:
    """The part of a NiceGUI client that the publisher uses."""

    id = "c1"
    has_socket_connection = True
    is_deleted = False

    def __init__(self) -> None:
        self.scripts: list[str] = []

    def run_javascript(self, code: str) -> None:
        self.scripts.append(code)

    def on_delete(self, _: Any) -> None: ...
    def on_disconnect(self, _: Any) -> None: ...

    @property
    def last_push(self) -> tuple[int, dict[str, dict[str, Any]]]:
        """Its sequence number, and its messages by type."""
        number, _, messages = self.scripts[-1].removeprefix("ariacluster.push(").removesuffix(")").partition(",")
        return int(number), {message["type"]: message for message in msgspec.json.decode(messages)}


@pytest.fixture
async def store() -> Store:
    store = Store("http://node")
    store.connected = True
    return store


@pytest.fixture
def client() -> FakeClient:
    return FakeClient()


@pytest.fixture
def publisher(store: Store) -> Publisher:
    return Publisher(store)


@pytest.fixture
def tab(publisher: Publisher, client: FakeClient) -> Tab:
    tab = publisher.add_tab(client)
    tab.topics = frozenset({NODE_STATS, FASTEST})
    return tab


def all_nodes(*nodes: Any) -> events.Nodes:
    return events.Nodes(nodes=[msgspec.to_builtins(one) for one in nodes], whole=True)


async def summary(fastest: int) -> events.Summary:
    [only] = await FakeSite().up("a")
    return events.Summary(status=only.cluster_status.status(), top=[task(n, **running(1, 2)) for n in range(fastest)])


async def test_only_changes_are_pushed(store: Store, publisher: Publisher, tab: Tab, client: FakeClient) -> None:
    await store.handle(all_nodes(node("a"), node("b")))
    publisher.publish()
    number, messages = client.last_push
    assert number == 1
    assert messages["nodes"]["set"].keys() == {"id-a", "id-b"}
    publisher.publish()
    assert "nodes" not in client.last_push[1]
    await store.handle(events.Nodes(nodes=[{"id": "id-a", "used_slots": 3}], gone=["id-b"]))
    publisher.publish()
    assert client.last_push[1]["node_stats"]["set"] == {"id-a": {"used": 3}}
    assert client.last_push[1]["nodes"] == {"type": "nodes", "set": {}, "removed": ["id-b"]}


async def test_flow_is_pushed_once_and_ends_with_the_connection(
    store: Store, publisher: Publisher, tab: Tab, client: FakeClient
) -> None:
    tab.topics = frozenset({FLOWS})
    status = (await summary(0)).status
    for speed, tasks in ((5, ["a1", "b2"]), (7, ["b2", "a1"])):
        flow = FlowResource(source="internet", target="id-a", speed=speed, tasks=tasks)
        await store.handle(events.Summary(status=msgspec.structs.replace(status, flows=[flow])))
        publisher.publish()
    assert client.last_push[1]["flows"]["set"] == {">id-a": 7}
    await store.handle(events.Bye(code="not_ready", reason="The node is stopping."))
    publisher.publish()
    assert client.last_push[1]["flows"]["removed"] == [">id-a"]


async def test_tab_gets_the_topics_of_its_page(
    store: Store, publisher: Publisher, tab: Tab, client: FakeClient
) -> None:
    tab.topics = frozenset()
    await store.handle(all_nodes(node("a")))
    publisher.publish()
    assert client.last_push[1].keys() == {"summary", "nodes"}


async def test_hidden_and_disconnected_tabs_get_nothing(publisher: Publisher, tab: Tab, client: FakeClient) -> None:
    tab.visible = False
    publisher.publish()
    tab.visible, client.has_socket_connection = True, False
    publisher.publish()
    assert client.scripts == []
    client.has_socket_connection = True
    publisher.publish()
    assert client.last_push[0] == 3, "the browser sees the gap and loads a snapshot"


async def test_history_entry_is_pushed_once(store: Store, publisher: Publisher, tab: Tab, client: FakeClient) -> None:
    tab.topics = frozenset({"history"})
    entry = HistoryEntry(seq=1, at=task(1).created_at, kind="node_lost", text="</script> is gone\u2028")
    await store.handle(events.History(entry=entry))
    publisher.publish()
    assert client.last_push[1]["history"]["rows"][0]["text"] == "</script> is gone\u2028"
    publisher.publish()
    assert "history" not in client.last_push[1]


async def test_snapshot_is_encoded_once_per_push(store: Store, publisher: Publisher) -> None:
    await store.handle(all_nodes(node("a", download_speed=4_200_400)))
    await store.handle(await summary(1))
    store.speeds = SpeedHistoryResource(
        until=to_datetime(0), download_speeds=[], upload_speeds=[], nodes={"id-a": [7, 4_200_400]}
    )
    publisher.publish()
    first = publisher.snapshot()
    assert publisher.snapshot() is first
    snapshot = msgspec.json.decode(first)
    assert snapshot["sequence"] == 1
    assert snapshot["speed_history"]["nodes"] == {"id-a": [7, 4_200_000]}
    assert len(snapshot["fastest"]) == 1
    publisher.publish()
    assert publisher.snapshot() is not first


async def test_message_of_the_page_is_pushed_too(publisher: Publisher, tab: Tab, client: FakeClient) -> None:
    tab.page_message = lambda: '{"type":"rows","rows":[]}'
    publisher.publish()
    assert client.last_push[1]["rows"] == {"type": "rows", "rows": []}


async def test_push_for_64_nodes_is_small(store: Store, publisher: Publisher, tab: Tab, client: FakeClient) -> None:
    tab.topics |= {FLOWS}
    frame = await summary(8)
    for n in (1, 2):
        ends = [(f"id-number-{number:06}", "internet") for number in range(64)]
        flows = [
            FlowResource(source=a, target=b, speed=n * 123_456_789) for pair in ends for a, b in (pair, pair[::-1])
        ]
        await store.handle(msgspec.structs.replace(frame, status=msgspec.structs.replace(frame.status, flows=flows)))
        load = {"used_slots": n, "cpu_usage": n * 23.4, "disk_free": n * 812_000_000_000, "uptime": n * 93_784.0}
        await store.handle(all_nodes(*(node(f"number-{number:06}", **load) for number in range(64))))
        publisher.publish()
    assert len(client.scripts[-1]) < 12_000


def test_line_separators_are_escaped() -> None:
    assert to_javascript("\u2028\u2029") == '"\\u2028\\u2029"'


def test_changed_fields() -> None:
    assert changed_fields(None, {"a": 1}) == {"a": 1}
    assert changed_fields({"a": 1, "b": None}, {"a": 2, "b": None}) == {"a": 2}
