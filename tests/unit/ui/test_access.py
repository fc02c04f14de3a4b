"""Codes, the question about the nodes, and tickets: what a tab asks of its node, and what it shows of the answer."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock, patch

import pytest

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import NotFound
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.codes import Newcomer, WaitingResource
from ariacluster.protocol.joining import JoinResource
from ariacluster_ui import tickets
from ariacluster_ui.actions import join_dialog
from ariacluster_ui.components import AccessSettings, AppFrame, ConnectProgram, Newcomers, NodeCards
from ariacluster_ui.form_dialog import Dialog
from ariacluster_ui.presenters.cluster import MAX_NEWCOMERS, codes
from tests.support.fakes.busy_site import busy_site
from tests.support.ui_visitor import Visitor, visit
from tests.support.waiting import until

pytestmark = pytest.mark.medium

CODE = "7KQ2-M9XD-4HTB"
PHONE = Newcomer(kind="client", name="firefox", address="192.0.2.7")


@pytest.fixture
async def visitor(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Visitor]:
    monkeypatch.setattr(join_dialog, "RETRY_INTERVAL_S", 0.02)
    monkeypatch.setattr(tickets, "CHECK_INTERVAL_S", 0.05)
    async with busy_site(nodes=2, tasks=0) as site, visit(site) as one:
        yield one


@pytest.fixture
def confirm(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """Make the nodes unconfirmed, and return the method that would confirm them."""
    nodes = [NamedId("id-nas", "nas"), NamedId("id-pi", "pi")]
    waiting = WaitingResource(newcomers=[], code="", hosts=[], unconfirmed=nodes)
    monkeypatch.setattr(NodeClient, "waiting", AsyncMock(return_value=waiting))
    monkeypatch.setattr(NodeClient, "confirm_nodes", method := AsyncMock())
    return method


def join_result(outcome: str) -> JoinResource:
    sentence = {"sentences": [f"It says {outcome}."], "sentence_codes": [""], "sentence_values": [{}]}
    return JoinResource(outcome=outcome, command=f"ariacluster allow {CODE}", **sentence)


def test_dashboard_names_few_newcomers_and_shows_the_own_code_only_next_to_a_cluster() -> None:
    assert codes(WaitingResource(newcomers=[], code=CODE, hosts=[], unconfirmed=[])) is None
    shown = codes(WaitingResource(newcomers=[PHONE] * 50, code=CODE, hosts=["nas"], unconfirmed=[]))
    assert shown
    assert (len(shown["newcomers"]), shown["count"], shown["own_code"]) == (MAX_NEWCOMERS, 50, CODE)


async def test_code_is_answered_only_after_the_search(visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
    has_searched = asyncio.Event()

    async def allow(_: NodeClient, code: str) -> None:
        await has_searched.wait()
        raise NotFound(f"Nobody shows {code}.")

    monkeypatch.setattr(NodeClient, "allow", allow)
    await visitor.open("/")
    request = await visitor.emit(Newcomers, "allow", "7kq2 m9xd 4htb")
    await visitor.pushes()
    assert visitor.messages("answer") == []
    has_searched.set()
    assert (await visitor.answer(request))["error"]["text"] == f"Nobody shows {CODE}."


@pytest.mark.parametrize("answer", ["yes", "no", "later"])
async def test_code_is_allowed_after_the_question_unless_a_node_is_a_strangers(
    visitor: Visitor, confirm: AsyncMock, monkeypatch: pytest.MonkeyPatch, answer: str
) -> None:
    monkeypatch.setattr(NodeClient, "allow", allow := AsyncMock(return_value=PHONE))
    await visitor.open("/")
    request = await visitor.emit(Newcomers, "allow", CODE)
    assert "nas and pi will get" in (await visitor.shown(Dialog)).props["text"]
    await visitor.emit(Dialog, "cancel" if answer == "later" else "confirm", {"not_mine": answer == "no"})
    if answer == "no":
        assert "node rm" in (await visitor.answer(request))["error"]["text"]
        allow.assert_not_awaited()
    else:
        await visitor.toast("firefox (192.0.2.7) is allowed")
    assert [call.args for call in confirm.await_args_list] == ([(["id-nas", "id-pi"],)] if answer == "yes" else [])


async def test_connecting_a_program_asks_about_the_nodes(visitor: Visitor, confirm: AsyncMock) -> None:
    await visitor.open("/settings")
    await visitor.emit(ConnectProgram, "opened")
    await visitor.emit(Dialog, "confirm", {})
    await until(lambda: confirm.await_count, "the nodes are confirmed")


async def test_creating_a_token_asks_about_the_nodes(visitor: Visitor, confirm: AsyncMock) -> None:
    await visitor.open("/settings")
    await visitor.emit(AccessSettings, "create")
    await visitor.emit(Dialog, "confirm", {"name": "sonarr"})
    await until(lambda: [one for one in visitor.all(Dialog) if "nas and pi" in one.props["text"]], "the question")
    assert await visitor.store.client.tokens() == []


async def test_join_dialog_repeats_its_request_until_the_code_is_allowed(
    visitor: Visitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NodeClient, "join", join := AsyncMock(return_value=join_result("code")))
    await visitor.open("/nodes")
    await visitor.emit(NodeCards, "join")
    await visitor.emit(Dialog, "confirm", {"target": "nas"})
    await until(lambda: join.await_count > 2, "the request is repeated")
    assert CODE in visitor.one(Dialog).props["fields"][0]["value"]
    join.return_value = join_result("joined")
    await visitor.toast("It says joined.")
    assert visitor.all(Dialog) == []


async def test_closed_join_dialog_stops_asking(visitor: Visitor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(NodeClient, "join", join := AsyncMock(return_value=join_result("code")))
    await visitor.open("/nodes")
    await visitor.emit(NodeCards, "join")
    await visitor.emit(Dialog, "confirm", {"target": "nas"})
    await until(lambda: join.await_count > 1, "the request is repeated")
    await visitor.emit(Dialog, "cancel")
    await until(lambda: all(task.get_name() != "join" for task in asyncio.all_tasks()), "the requests end")


async def test_tab_gets_a_new_ticket_after_a_change_of_access_and_shares_none(visitor: Visitor) -> None:
    with patch("ariacluster_ui.app.keep_ticket", tickets.keep_ticket):  # The visitor's other tabs ask for none.
        await visitor.open("/")
    assert not visitor.one(AppFrame).props["hasLogin"]
    await visitor.pushes(2)
    visitor.scripts.clear()
    await visitor.store.client.create_token("sonarr")
    ticket = (await visitor.message("ticket"))["ticket"]
    await visitor.pushes(2)
    assert len([code for code in visitor.scripts if ticket in code]) == 1
    assert ticket not in (await visitor.user.http_client.get("/ui/state")).text
