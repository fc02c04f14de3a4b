"""The pages of the web app, except those of downloads: requests to the node, and what the user sees of the answer."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
from nicegui import Client

from ariacluster.client.transport import CONNECT_TIMEOUT_S
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_node.state.commands import UpdateSettings
from ariacluster_ui import app, layout
from ariacluster_ui.components import (
    Activity,
    AppFrame,
    EmptyState,
    NeedsAttention,
    NodeCards,
    NodeHeader,
    PageHeader,
    SettingsForm,
)
from ariacluster_ui.form_dialog import MAX_OPEN, Dialog
from ariacluster_ui.vue_component import error_row
from tests.support.fakes.busy_site import BusySite, busy_site
from tests.support.ui_visitor import Visitor, visit
from tests.support.waiting import until

pytestmark = pytest.mark.medium


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=3, tasks=0) as site:
        yield site


@pytest.fixture
async def visitor(cluster: BusySite) -> AsyncIterator[Visitor]:
    async with visit(cluster) as one:
        yield one


@pytest.mark.parametrize("path", ["/", "/downloads", "/nodes", "/activity", "/settings"])
async def test_every_page_has_a_title(visitor: Visitor, path: str) -> None:
    await visitor.open(path)
    assert visitor.one(PageHeader).props["title"]


async def test_page_of_a_node_waits_for_the_first_list_of_nodes(
    visitor: Visitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = visitor.store
    await store.has_nodes.wait()
    known, node = store.nodes, next(iter(store.nodes.values()))

    async def arrive() -> None:
        store.nodes = known

    store.nodes = {}
    monkeypatch.setattr(store.has_nodes, "wait", arrive)
    await visitor.user.open(f"/nodes/{node.name}")
    assert visitor.one(NodeHeader).props["node"] == node.id
    assert visitor.one(AppFrame)


async def test_only_the_owner_makes_a_network_home(visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(type(visitor.store.client), "set_home", set_home := AsyncMock())
    await visitor.open("/")
    await visitor.emit(PageHeader, "home")
    await visitor.toast("can now use")
    monkeypatch.setattr(layout, "is_this_machine", lambda _: False)
    assert "on the laptop itself" in (await visitor.ask(PageHeader, "home"))["error"]["text"]
    set_home.assert_awaited_once()


async def test_page_is_sent_after_a_stall(visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "add_preview", lambda *_: asyncio.sleep(3.1))  # NiceGUI's own limit is 3 seconds
    assert (await visitor.user.http_client.get("/downloads")).status_code == 200


async def test_unknown_page_is_reported_inside_the_frame(visitor: Visitor) -> None:
    await visitor.open("/")
    await visitor.go("/nothing/of/ours")
    assert visitor.one(AppFrame)
    assert visitor.one(EmptyState).props["heading"] == "This page doesn’t exist"
    assert (await visitor.user.http_client.get("/nothing/of/ours")).status_code == 404


async def test_page_is_built_in_the_language_of_the_browser(visitor: Visitor) -> None:
    answer = await visitor.user.http_client.get("/nodes", headers={"Accept-Language": "de"})
    assert "Knoten" in answer.text and 'documentElement.lang = "de"' in answer.text
    answer = await visitor.user.http_client.get("/nodes", headers={"Accept-Language": "xx"})
    assert "Knoten" not in answer.text


async def test_dashboard_retries_all_that_need_attention(cluster: BusySite, visitor: Visitor) -> None:
    task = await cluster.download("broken.iso")
    await cluster.site.fail(task.id)
    await visitor.open("/")
    await visitor.emit(NeedsAttention, "retry")
    await visitor.toast("1 download")
    assert not cluster.ids("failed")


async def test_retry_of_all_counts_a_download_that_needs_more_and_names_no_command(
    cluster: BusySite, visitor: Visitor
) -> None:
    [task_id] = await cluster.site.put("pending", deliver_to="gone")
    await cluster.site.fail(task_id, node=next(iter(cluster.site.nodes)))
    await visitor.open("/")
    await visitor.emit(NeedsAttention, "retry")
    await visitor.toast("Retrying 1 download")
    await visitor.toast("1 download needs more than a retry")


class TestNodes:
    async def test_node_is_drained_after_confirmation_and_undo_reverts_it(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        node = cluster.nodes[0].me
        await visitor.open("/nodes")
        await visitor.emit(NodeCards, "action", {"action": "drain", "id": node.id})
        assert node.name in (await visitor.shown(Dialog)).props["heading"]
        await visitor.emit(Dialog, "confirm", {"within": "3600"})
        toast = await visitor.toast(f"Draining {node.name}")
        assert cluster.state.members[node.id].drain_until == cluster.site.clock.now() + 3_600_000
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await until(lambda: cluster.state.members[node.id].drain_until is None, "draining is undone")

    async def test_dialogs_do_not_pile_up(self, cluster: BusySite, visitor: Visitor) -> None:
        await visitor.open("/nodes")
        opened: list[Dialog] = []
        for _ in range(2 * MAX_OPEN):
            await visitor.emit(NodeCards, "action", {"action": "drain", "id": cluster.nodes[0].me.id})
            # A dialog opens when the node has answered, so clicks that overlap would open theirs in any order.
            [new] = await until(lambda: [one for one in visitor.all(Dialog) if one not in opened], "a new dialog")
            opened.append(new)
        assert visitor.all(Dialog) == opened[-MAX_OPEN:]

    async def test_invalid_limit_is_reported_in_the_dialog(self, cluster: BusySite, visitor: Visitor) -> None:
        node = cluster.nodes[1].me
        await visitor.open(f"/nodes/{node.name}")
        await visitor.emit(NodeHeader, "action", {"action": "limits", "id": node.id})
        values = {field["name"]: field["value"] for field in (await visitor.shown(Dialog)).props["fields"]}
        for text, advice in {"quick": "isn’t a speed", "50": "Add a unit", "99999999999999 TB": "Must be"}.items():
            error = (await visitor.ask(Dialog, "confirm", values | {"download_limit": text}))["error"]
            assert error["field"] == "download_limit"
            assert advice in error["text"]
        await visitor.emit(Dialog, "confirm", values | {"download_limit": "20 MB/s"})
        await visitor.toast(f"Limits and tags of {node.name} saved")
        assert cluster.state.members[node.id].limits == NodeLimits(download_limit=20_000_000)

    async def test_error_of_the_node_is_shown_in_the_dialog(self, cluster: BusySite, visitor: Visitor) -> None:
        node = cluster.nodes[1].me
        cluster.site.consensus.voters.remove(node.id)  # nothing here would take its vote
        await visitor.open("/nodes")
        await visitor.emit(NodeCards, "action", {"action": "remove", "id": node.id})
        refusal = (await visitor.ask(Dialog, "confirm", {"force": False}))["error"]["text"]
        assert "Stop it first" in refusal
        assert "force" not in refusal
        await visitor.emit(Dialog, "confirm", {"force": True})
        await visitor.toast(f"{node.name} removed from the cluster")
        assert node.id not in cluster.state.members

        await until(lambda: node.id not in visitor.store.nodes and visitor.store.status.cluster.removed, "it is known")
        await visitor.open(f"/nodes/{node.id}")
        assert visitor.one(PageHeader).props["title"] == node.name
        assert visitor.one(EmptyState).props["heading"] == f"{node.name} was removed from the cluster"

    async def test_leadership_is_transferred(self, cluster: BusySite, visitor: Visitor) -> None:
        await visitor.open("/nodes")
        await visitor.emit(NodeCards, "action", {"action": "make_leader", "id": cluster.nodes[1].me.id})
        await visitor.toast("the leader")
        assert cluster.site.leader() is cluster.nodes[1]

    async def test_unknown_node_is_reported(self, visitor: Visitor) -> None:
        await visitor.open("/nodes/nobody")
        assert visitor.one(EmptyState).props["heading"] == "Node not found"
        await visitor.open("/nodes")
        answer = await visitor.ask(NodeCards, "action", {"action": "drain", "id": "nobody"})
        assert answer["error"]["text"] == "Node not found"


class TestRequests:
    async def test_repeated_request_runs_once(self, cluster: BusySite, visitor: Visitor) -> None:
        await visitor.open("/")
        number = await visitor.emit(AppFrame, "slow")
        await visitor.emit(AppFrame, "slow", number=number)
        await visitor.answer(number)
        await visitor.emit(AppFrame, "slow", number=number)
        await visitor.pushes()
        assert cluster.api.writes == ["PATCH /settings"]
        assert len(visitor.messages("answer")) == 1

    async def test_internal_error_is_answered(self, visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(type(visitor.store.client), "set_home", AsyncMock(side_effect=ZeroDivisionError))
        await visitor.open("/")
        assert (await visitor.ask(PageHeader, "home"))["error"]["code"] == "internal"

    @pytest.mark.parametrize(
        ("path", "field"),
        [
            (None, ""),
            ("dir", "dir"),
            ("defaults.options.seed-time", "seed-time"),
            ("origin_limits.a.org", "origin_limits"),
        ],
    )
    def test_error_names_the_field_of_the_form(self, path: str | None, field: str) -> None:
        assert error_row(InvalidInput("input.invalid", field=path))["field"] == field

    @pytest.mark.parametrize(
        ("unit", "text", "language", "reading"),
        [
            ("speed", "10 Mb/s", "en", "This means 10.0 MB/s, or 80 Mbit/s."),
            ("speed", "10 Mbit/s", "de", "Das bedeutet 1,25 MB/s, also 10 Mbit/s."),
            ("speed", "50", "en", "Add a unit, such as 50 MB/s."),
            ("speed", "0", "en", ""),
            ("duration", "90 s", "en", "This means 90 s."),
            ("data_cap", "1T, lte=20G", "en", "This means 1.00 TB, lte=20.0 GB."),
            ("data_cap", "500", "en", "Add a unit, such as 500 GB."),
        ],
    )
    async def test_field_says_how_it_is_understood(
        self, visitor: Visitor, unit: str, text: str, language: str, reading: str
    ) -> None:
        query, headers = {"unit": unit, "text": text}, {"Accept-Language": language}
        assert (await visitor.user.http_client.get("/ui/reading", params=query, headers=headers)).text == reading


class TestActivity:
    async def test_older_events_are_loaded_by_kind(self, cluster: BusySite, visitor: Visitor) -> None:
        await visitor.open("/activity")
        message = (await visitor.ask(Activity, "older", {"show": "settings", "node": "", "before": None}))["result"]
        assert [row["kind"] for row in message["rows"]] == ["settings_changed", "cluster_locked"]
        assert message["ended"]


class TestSettings:
    async def test_settings_are_loaded_and_saved(self, cluster: BusySite, visitor: Visitor) -> None:
        before = cluster.state.settings
        await visitor.open("/settings")
        await visitor.emit(SettingsForm, "load")
        await until(lambda: visitor.one(SettingsForm).props["values"], "the settings are shown")
        await visitor.emit(SettingsForm, "save", {"strategy": "round_robin", "min_free": "2 GB"})
        await visitor.toast("Settings saved")
        assert cluster.state.settings == msgspec.structs.replace(
            before, strategy=Strategy.ROUND_ROBIN, min_free=2 * 10**9
        )
        assert visitor.one(SettingsForm).props["values"]["min_free"] == "2 GB"

    @pytest.mark.parametrize(
        ("name", "text"),
        [
            ("node_timeout", "a while"),
            ("node_timeout", "30"),
            ("speed_limit", "50"),
            ("speed_limit", "0.1"),
            ("data_cap", "500"),
            ("slow_speed_limit", "2 B/s"),
            ("data_cap_day", "31"),
        ],
    )
    async def test_invalid_setting_is_marked_and_nothing_is_saved(
        self, cluster: BusySite, visitor: Visitor, name: str, text: str
    ) -> None:
        await visitor.open("/settings")
        assert (await visitor.ask(SettingsForm, "save", {name: text}))["error"]["field"] == name
        assert cluster.api.writes == []

    async def test_change_from_elsewhere_is_shown_before_it_is_replaced(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        await visitor.open("/settings")
        await visitor.ask(SettingsForm, "load")
        await visitor.store.client.update_settings(SettingsPatch(slow_hours="mon-fri 08:00-17:00"))
        mine = {"slow_hours": "sat-sun 10:00-12:00"}
        assert (await visitor.ask(SettingsForm, "save", mine))["error"]["code"] == "conflict"
        assert visitor.one(SettingsForm).props["values"]["slow_hours"] == "mon-fri 08:00-17:00"
        await visitor.ask(SettingsForm, "save", mine)
        assert cluster.state.settings.slow_hours == mine["slow_hours"]


class TestServer:
    """Problems that NiceGUI has by default."""

    async def test_no_cookie_is_set(self, visitor: Visitor) -> None:
        """Two nodes on one machine would overwrite each other's: cookies ignore the port."""
        answer = await visitor.user.http_client.get("/")
        assert "set-cookie" not in answer.headers

    async def test_unknown_host_is_rejected(self, visitor: Visitor) -> None:
        answer = await visitor.user.http_client.get("/", headers={"Host": "evil.example", "Accept-Language": "de"})
        assert answer.status_code == 403
        assert "Unbekannter Hostname" in answer.text

    async def test_pages_without_a_websocket_are_pruned(
        self, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        for _ in range(3):
            await visitor.user.http_client.get("/")
        assert len(Client.instances) == 3
        monkeypatch.setattr(app, "CONNECT_TIMEOUT_S", 0.0)
        monkeypatch.setattr(app, "PRUNE_INTERVAL_S", 0.01)
        pruning = asyncio.create_task(app.prune_clients())
        await until(lambda: not Client.instances, "the pages are deleted")
        pruning.cancel()

    async def test_slow_connection_to_the_node_only_delays_a_page(
        self, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        loop = asyncio.get_running_loop()
        connect, busy_until = loop.sock_connect, loop.time() + CONNECT_TIMEOUT_S + 1

        async def connect_late(*arguments: Any) -> None:
            await asyncio.sleep(busy_until - loop.time())
            await connect(*arguments)

        monkeypatch.setattr(loop, "sock_connect", connect_late)
        assert (await visitor.user.http_client.get("/")).status_code == 200

    async def test_health_check_does_not_build_a_page(self, visitor: Visitor) -> None:
        answer = await visitor.user.http_client.get("/healthz", headers={"Host": "probe.example"})
        assert (answer.status_code, answer.text) == (200, "ok\n")
        assert not Client.instances

    async def test_text_of_users_is_never_a_key_of_props(self, cluster: BusySite, visitor: Visitor) -> None:
        """NiceGUI evaluates the value if the key begins with a colon."""
        await cluster.site.commit(UpdateSettings(ClusterSettings(origin_limits={":onclick": 1})))
        await visitor.open("/settings")
        await visitor.emit(SettingsForm, "load")
        form = visitor.one(SettingsForm)
        await until(lambda: form.props["values"], "the settings are shown")
        assert [":onclick", "1"] in form.props["values"]["origin_limits"]
        assert not [key for key in _keys(dict(form.props)) if key.startswith(":")]

    async def test_path_prefix_of_a_proxy_is_escaped(self, visitor: Visitor) -> None:
        headers = {"X-Forwarded-Prefix": '/a"><script>alert(1)</script>'}
        answer = await visitor.user.http_client.get("/", headers=headers)
        assert "<script>alert(1)" not in answer.text
        assert "/a%22%3E%3Cscript%3E" in answer.text


async def test_saving_keeps_server_limits_from_elsewhere(cluster: BusySite, visitor: Visitor) -> None:
    await cluster.site.commit(UpdateSettings(ClusterSettings(origin_limits={"old": 1})))
    await visitor.open("/settings")
    await visitor.emit(SettingsForm, "load")
    await until(lambda: visitor.one(SettingsForm).props["values"], "the settings are shown")
    await cluster.site.commit(UpdateSettings(ClusterSettings(origin_limits={"old": 1, "theirs": 2})))
    await visitor.ask(SettingsForm, "save", {"origin_limits": [["mine", "3"]]})
    assert cluster.state.settings.origin_limits == {"theirs": 2, "mine": 3}


def _keys(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield key
            yield from _keys(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _keys(inner)
