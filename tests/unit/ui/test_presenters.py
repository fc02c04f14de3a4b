"""Rows for the dashboard, the nodes, the activity and the settings."""

from datetime import UTC, datetime

import msgspec
import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import message, split, to_text
from ariacluster.protocol.cluster_resources import (
    ClientSetupResource,
    FolderResource,
    HistoryEntry,
    NamedId,
    StatusResource,
)
from ariacluster.protocol.requests import NodePatch, SettingsPatch, TaskFilter
from ariacluster_node.cluster.status.resources import ClusterStatus
from ariacluster_ui.actions.node_dialogs import parse_limits
from ariacluster_ui.presenters import activity, cluster, nodes, settings
from ariacluster_ui.presenters.allowed_actions import matching_filter
from ariacluster_ui.presenters.tasks import list_query
from tests.support.fakes.site import FakeSite
from tests.support.resources import node


@pytest.fixture
async def cluster_status() -> ClusterStatus:
    """Of five healthy nodes, of which `c` is the leader."""
    site = FakeSite()
    [leader, *_] = await site.up("cabde")
    site.report_from(*"abcde")
    return leader.cluster_status


@pytest.fixture
def status(cluster_status: ClusterStatus) -> StatusResource:
    return cluster_status.status()


class TestSummary:
    def test_nodes_slots_and_leader(self, cluster_status: ClusterStatus) -> None:
        summary = cluster.summary(cluster_status.status(), {one.id: one for one in cluster_status.nodes()})
        assert summary["nodes_online"] == summary["nodes_total"] == 5
        assert summary["slots_total"] == sum(one.total_slots for one in cluster_status.nodes())
        assert summary["leader"]["name"] == "c"

    def test_offline_nodes_are_counted_apart(self, status: StatusResource) -> None:
        alpha, beta, gamma = node("alpha"), node("beta", status="offline"), node("gamma", total_slots=0, disk_free=0)
        summary = cluster.summary(status, {one.id: one for one in (alpha, beta, gamma)})
        assert (summary["nodes_online"], summary["nodes_total"]) == (2, 3)


class TestProblems:
    def test_healthy_cluster_has_none(self, cluster_status: ClusterStatus) -> None:
        assert cluster.problems(cluster_status.status(), {one.id: one for one in cluster_status.nodes()}) == []

    async def test_node_without_a_leader_has_one_calm_sentence(self) -> None:
        site = FakeSite()
        leader, *others = await site.up("abc")
        for other in others:
            site.consensus.cut(other.me.id)
        [problem] = cluster.problems(leader.cluster_status.status(), {})
        assert problem["text"].startswith("cluster.standalone ")
        assert (problem["tone"], problem["to"]) == ("plain", "/nodes")

    def test_offline_node_is_linked(self, status: StatusResource) -> None:
        code = message("cluster.offline", nodes=["nas"], n=1)
        status = msgspec.structs.replace(
            status, problems=[to_text(code)], problem_codes=[split(code)[0]], problem_values=[split(code)[1]]
        )
        [problem] = cluster.problems(status, {"id-nas": node("nas", status="offline")})
        assert (problem["name"], problem["to"], problem["tone"]) == ("nas", "/nodes/id-nas", "warn")

    def test_dead_node_is_removed_with_a_button(self, status: StatusResource) -> None:
        offline = message("cluster.offline", nodes=["nas"], n=1)
        text = message("cluster.offline_for_good", reason=offline, node="nas", command="ariacluster node rm nas")
        code, values = split(text)
        status = msgspec.structs.replace(
            status, problems=[to_text(text)], problem_codes=[code], problem_values=[values]
        )
        [problem] = cluster.problems(status, {"id-nas": node("nas", status="offline")})
        assert (problem["remove"], problem["commands"]) == ({"id": "id-nas", "name": "nas"}, [])
        assert to_text(problem["text"]).startswith("nas is offline. Remove nas")

    def test_sentence_of_the_node_links_to_the_node_it_is_about(self, status: StatusResource) -> None:
        members = {"id-nas": node("nas"), "id-nas2": node("nas 2")}
        sentences = ["nas 2 takes no downloads: the disk is full.", "Run `ariacluster cluster recover`."]
        about_node, about_cluster = cluster.problems(msgspec.structs.replace(status, problems=sentences), members)
        assert about_node["to"] == "/nodes/id-nas 2"
        assert (about_cluster["to"], about_cluster["text"]) == (None, "Run ariacluster cluster recover.")

    def test_server_that_asks_for_a_pause_does_not_need_the_user(self, status: StatusResource) -> None:
        code = message("waiting.throttled", server="example.org", time="1 min")
        status = msgspec.structs.replace(
            status, problems=[to_text(code)], problem_codes=[split(code)[0]], problem_values=[split(code)[1]]
        )
        assert cluster.problems(status, {}) == []


class TestNodes:
    def test_node_row(self) -> None:
        row = nodes.node_row(node("nas", tags={"disk": "ssd", "old": ""}, ui_port=8080), leader="id-nas", color=9)
        assert row["leader"] and row["color"] == 1
        assert row["tags"] == ["disk=ssd", "old"]
        assert row["address"] == "192.0.2.7:8000"

    def test_ipv6_address_is_in_brackets(self) -> None:
        assert nodes.node_row(node("a", address="fd00::7"), leader=None, color=0)["address"] == "[fd00::7]:8000"

    @pytest.mark.parametrize(
        ("free", "total", "tone"), [(50, 100, "ok"), (12, 100, "warn"), (5, 100, "error"), (0, 0, "ok")]
    )
    def test_full_disk_is_colored(self, free: int, total: int, tone: str) -> None:
        assert nodes.disk_tone(free, total) == tone

    def test_small_changes_do_not_change_the_row(self) -> None:
        before = nodes.stats_row(node("a", uptime=61.0, cpu_usage=7.2, disk_free=812_000_000_001))
        after = nodes.stats_row(node("a", uptime=119.0, cpu_usage=7.4, disk_free=812_001_000_000))
        assert before == after


class TestAlwaysOnSetup:
    LAPTOP = ClientSetupResource(
        node=NamedId("id-laptop", "laptop"),
        host="192.0.2.1",
        port=6800,
        https=False,
        local_only=False,
        sleeps=True,
        secret="rpc_secret",
        folders=[FolderResource("/srv", ["nas"])],
        scattered=False,
        path_aliases=[],
        seeding={},
    )

    def test_laptop_gives_the_address_of_the_server_with_the_files(self) -> None:
        setup = nodes.always_on_setup(self.LAPTOP, [node("desk"), node("nas", address="192.0.2.2", port=8001)])
        assert (setup.host, setup.port, setup.api_port, setup.secret) == ("192.0.2.2", 8001, 8001, "token")

    def test_own_address_stays_without_a_server_that_is_online(self) -> None:
        others = [node("desk", machine="desktop"), node("nas", status="offline")]
        assert nodes.always_on_setup(self.LAPTOP, others) == self.LAPTOP


class TestActivity:
    def entry(self, **changes: object) -> HistoryEntry:
        at = datetime(2026, 1, 2, tzinfo=UTC)
        entry = HistoryEntry(seq=7, at=at, kind="task_completed", text="a.iso finished on nas.", task="1" * 16)
        return msgspec.structs.replace(entry, **changes)

    def test_event_links_to_its_task(self) -> None:
        row = activity.event_row(self.entry(task_name="a.iso", node="id-nas", node_name="nas"))
        assert (row["to"], row["name"], row["icon"], row["tone"]) == ("/downloads/" + "1" * 16, "a.iso", "check", "ok")

    def test_event_about_a_removed_task_has_no_link(self) -> None:
        assert activity.event_row(self.entry(kind="task_removed"))["to"] is None

    def test_unknown_kind_has_a_neutral_icon(self) -> None:
        row = activity.event_row(self.entry(kind="moon_landed", text="The moon landed.", task_name="x"))
        assert (row["icon"], row["name"]) == ("info", "")

    def test_every_kind_has_an_icon_and_every_outcome_a_filter(self) -> None:
        assert set(Kind) <= activity.EVENT_ICONS.keys()
        assert set(Kind) - activity.SCHEDULING == {kind for kinds in activity.EVENT_FILTERS.values() for kind in kinds}

    def test_scheduling_is_left_out(self) -> None:
        entries = [self.entry(kind=kind) for kind in ("task_assigned", "leader_elected", "task_continued")]
        assert [row["kind"] for row in activity.outcome_rows(entries)] == ["leader_elected", "task_continued"]

    @pytest.mark.parametrize(
        ("requested_by", "shown"),
        [("", ""), ("web ::1", ""), ("cli 192.0.2.7", "192.0.2.7"), ("rpc 127.0.0.1 [sonarr]", "sonarr")],
    )
    def test_sender_is_a_token_or_another_machine(self, requested_by: str, shown: str) -> None:
        assert activity.event_row(self.entry(requested_by=requested_by))["client"] == shown

    def test_filters_contain_known_kinds(self) -> None:
        assert {kind for kinds in activity.EVENT_FILTERS.values() for kind in kinds} <= activity.EVENT_ICONS.keys()


class TestSettings:
    BEFORE = ClusterSettings(origin_limits={"a.example": 4, "b.example": 2}, min_free=10**9)

    def test_unchanged_form_keeps_all_settings(self) -> None:
        patch = settings.parse_form(settings.form_values(self.BEFORE), self.BEFORE)
        assert patch.strategy == "least_loaded"
        assert patch.min_free == 10**9
        assert patch.origin_limits == {"a.example": 4, "b.example": 2}
        assert patch.node_timeout is None

    def test_only_changed_fields_are_sent(self) -> None:
        assert settings.parse_form({"slots": "8"}, self.BEFORE) == SettingsPatch(slots=8)

    def test_limit_of_a_removed_server_is_deleted(self) -> None:
        patch = settings.parse_form({"origin_limits": [["A.example ", "6"], ["", ""]]}, self.BEFORE)
        assert patch.origin_limits == {"a.example": 6, "b.example": None}

    @pytest.mark.parametrize(
        ("field", "value", "hint"),
        [
            ("min_free", "lots", "2 GB"),
            ("node_timeout", "a while", "10 min"),
            ("max_attempts", "-1", "whole number"),
            ("max_attempts", "0", "whole number from 1 to"),
            ("relay", "maybe", "true or false"),
            ("origin_limits", [["", "4"]], "name of the server"),
        ],
    )
    def test_invalid_value_is_reported_with_its_field(self, field: str, value: object, hint: str) -> None:
        with pytest.raises(InvalidInput, match=hint) as rejected:
            settings.parse_form({field: value}, self.BEFORE)
        assert rejected.value.field == field


class TestNodeLimits:
    def test_only_changed_limits_are_sent(self) -> None:
        before = node("a", total_slots=5, download_limit=5_000_000)
        values = {"slots": "5", "download_limit": "", "upload_limit": "2 MB/s"}
        assert parse_limits(values, before) == NodePatch(download_limit=0, upload_limit=2_000_000)
        assert parse_limits({"slots": "", "download_limit": "5M"}, before) == NodePatch(slots=None)

    def test_only_changed_tags_are_sent(self) -> None:
        before = node("a", total_slots=5, tags={"disk": "small", "place": "attic", "vpn": "yes"})
        values = {"slots": "5", "tags": "disk=big, place=attic, gpu=yes"}
        assert parse_limits(values, before) == NodePatch(tags={"disk": "big", "gpu": "yes", "vpn": None})
        assert parse_limits(values | {"own_tags": True}, before) == NodePatch(tags=None)

    @pytest.mark.parametrize(
        ("field", "text"), [("slots", "many"), ("slots", "0"), ("upload_limit", "quick"), ("tags", "gpu")]
    )
    def test_invalid_limit_is_reported_with_its_field(self, field: str, text: str) -> None:
        with pytest.raises(InvalidInput) as rejected:
            parse_limits({"slots": "5", field: text}, node("a"))
        assert rejected.value.field == field


def test_deleting_all_matching_files_keeps_every_filter() -> None:
    view = list_query({"show": "completed", "node": "nas", "q": "cat", "ids": "a1,b2"})
    wanted = TaskFilter(ids=["a1", "b2"], status=["intact"], q="cat", stored_on="nas")
    assert matching_filter(view, "delete") == wanted
