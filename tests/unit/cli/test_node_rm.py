"""The plan and the questions of `node rm`, with the real API."""

import io
import sys

import pytest

from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FileEntry, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.state.commands import Assign, Complete, MarkLost, SetNodeLimits, Submit, UpdateSettings
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.unit.cli.test_commands import add_offline, lose_majority

LOST, PINNED = "a" * 16, "b" * 16


@pytest.fixture
async def dead_nas(site: ServedSite) -> None:
    """`nas` has the only copy of one download, and a setting and both downloads name it."""
    await add_offline(site, "nas")
    nas = site.nodes["nas"].me.id
    site.consensus.voters.remove(nas)
    await site.commit(
        UpdateSettings(ClusterSettings(deliver_to="nas")),
        Submit(LOST, TaskSpec(urls=("http://origin/film.mkv",), deliver_to="nas")),
        Assign(LOST, 1, nas, ""),
        Complete(LOST, 1, Result(total_bytes=7000, file_count=1, files=(FileEntry("film.mkv", 7000),))),
        Submit(PINNED, TaskSpec(urls=("http://origin/b",), node=nas), paused=True),
        MarkLost(nas, 1),
    )


def type_in(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(text))
    monkeypatch.setattr("ariacluster.cli.prompt.can_ask", lambda _: True)


@pytest.mark.usefixtures("dead_nas")
@pytest.mark.parametrize(("choice", "target"), [("1", "alpha"), ("2", None), ("9\n3", "nas")])
async def test_rm_shows_the_plan_and_applies_the_answer(
    api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch, choice: str, target: str | None
) -> None:
    type_in(monkeypatch, f"{choice}\ny\n")
    ran = await run("node", "rm", "nas")
    assert ran.code == 0, ran
    for words in (
        "only copy of film.mkv (7.00 kB)",
        "send new downloads to nas",
        "1 download is meant",
        "may run only on nas",
        "share links stop working",
    ):
        assert words in ran.err
    assert "`ariacluster retry --status attention`" in ran.err.splitlines()[-1]
    state = api.node.replica.state
    assert state.settings.deliver_to == state.tasks[LOST].spec.deliver_to == state.tasks[PINNED].spec.node == target
    assert '"node_name": "nas"' in (await run("show", LOST, "-o", "json")).out
    assert "film.mkv" in (await run("ls", "--node", "nas")).out


@pytest.mark.usefixtures("dead_nas")
@pytest.mark.parametrize("options", [[], ["--yes"], ["--deliver-to", "alpha"], ["--yes", "--deliver-to", "nobody"]])
async def test_script_must_confirm_and_name_a_target(api: ServedApi, run: Run, options: list[str]) -> None:
    assert (await run("node", "rm", "nas", *options)).code == 1
    assert api.writes == []


@pytest.mark.usefixtures("dead_nas")
@pytest.mark.parametrize("text", ["", "1\nn\n"])
async def test_rm_changes_nothing_without_both_answers(
    api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    type_in(monkeypatch, text)
    assert (await run("node", "rm", "nas")).code == 1
    assert api.writes == []


@pytest.mark.usefixtures("dead_nas")
async def test_download_keeps_the_tag_that_only_the_removed_node_had(
    site: ServedSite, api: ServedApi, run: Run
) -> None:
    spec = TaskSpec(urls=("http://origin/c",), tags={"vpn": "yes"}, deliver_to="nas")
    await site.commit(SetNodeLimits(site.nodes["nas"].me.id, NodeLimits(tags={"vpn": "yes"})), Submit("c" * 16, spec))
    ran = await run("node", "rm", "nas", "--yes", "--deliver-to", "alpha")
    assert ran.code == 0 and "1 download needs tags that only nas has" in ran.err
    spec = api.node.replica.state.tasks["c" * 16].spec
    assert (spec.tags, spec.deliver_to) == ({"vpn": "yes"}, "alpha")


@pytest.mark.usefixtures("dead_nas")
async def test_preselected_answer_moves_no_pinned_download(api: ServedApi) -> None:
    plan = await api.node.services.node_removal.plan("nas", needs_recovery=False)
    assert plan.default_choice == "nas"


async def test_token_for_downloads_recovers_nothing(
    site: ServedSite, api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ARIACLUSTER_TOKEN", (await api.node.services.lock.create_token("sonarr", "downloads")).token)
    await lose_majority(site)
    ran = await run("node", "rm", "gamma", "--yes")
    assert ran.code == 1 and "--admin" in ran.err
    assert api.writes == []


async def test_no_recovery_is_offered_if_only_other_nodes_are_missing(site: ServedSite, run: Run) -> None:
    await lose_majority(site)
    ran = await run("node", "rm", "alpha", "--force", "--yes")
    assert ran.code != 0 and "beta and gamma are offline" in " ".join(ran.err.split())
