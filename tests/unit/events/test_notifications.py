"""Each target gets each event, and twice only if the leader fails while it sends."""

import asyncio

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster.messages import to_text
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_node.events.history_query import event_message
from ariacluster_node.state import snapshot
from ariacluster_node.state.commands import MarkLost, Submit
from tests.support.fakes.site import SPEC, FakeSite

HOOK, TOPIC = "https://example.org/secret-hook", "ntfy://secret-topic"


@pytest.fixture
async def site() -> FakeSite:
    """Of three events, one is from before there were targets, and one is of another kind."""
    site = FakeSite()
    m, n = await site.up("mn")
    await site.commit(MarkLost(m.me.id, 1))
    await m.services.cluster_settings.change(SettingsPatch(notify=f"{HOOK} {TOPIC}"))
    await site.commit(MarkLost(n.me.id, 1), Submit("a" * 16, SPEC))
    return site


async def test_only_the_leader_sends_an_event(site: FakeSite) -> None:
    await asyncio.gather(*(node.services.notifications.send_pending() for node in site.nodes.values()))
    assert site.notification_sender.sent == [(HOOK, "n is offline."), (TOPIC, "n is offline.")]


async def test_next_leader_retries_only_the_target_that_failed(site: FakeSite) -> None:
    m, n = site.nodes.values()
    site.notification_sender.down = {HOOK}
    assert not await m.services.notifications.send_pending()
    await site.settled()
    site.notification_sender.down = set()
    site.consensus.lead(n.me.id)
    await site.settled()
    n.replica.state = snapshot.restore(snapshot.parts(snapshot.take(n.replica.state)))
    assert await n.services.notifications.send_pending()
    assert [url for url, _ in site.notification_sender.sent] == [TOPIC, HOOK]


async def test_next_leader_sends_what_a_dying_one_could_not(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    m, n = site.nodes.values()

    async def die(*_: str) -> None:
        raise asyncio.CancelledError

    monkeypatch.setattr(site.notification_sender, "_send", die)
    with pytest.raises(asyncio.CancelledError):
        await m.services.notifications.send_pending()
    monkeypatch.undo()
    site.consensus.lead(n.me.id)
    await site.settled()
    await n.services.notifications.send_pending()
    assert [url for url, _ in site.notification_sender.sent] == [HOOK, TOPIC]


async def test_event_is_not_repeated_to_a_target_that_may_have_it(site: FakeSite, monkeypatch) -> None:
    got = []

    async def take_and_redirect(url, _text):
        got.append(url)
        raise Unavailable("notify.unconfirmed")

    monkeypatch.setattr(site.notification_sender, "_send", take_and_redirect)
    for _ in range(2):
        assert await site.leader().services.notifications.send_pending()
    assert got == [HOOK, TOPIC]


async def test_event_is_not_repeated_while_the_log_is_full(site: FakeSite) -> None:
    notifications = site.leader().services.notifications
    site.consensus.full = True
    assert not await notifications.send_pending()
    assert not await notifications.send_pending()
    site.consensus.full = False
    assert await notifications.send_pending()
    assert [url for url, _ in site.notification_sender.sent] == [HOOK, TOPIC]


async def test_hidden_target_can_be_kept(site: FakeSite) -> None:
    services = site.leader().services
    shown = services.cluster_settings.show().notify
    assert "secret" not in shown + services.replica.state.settings.notify
    await services.cluster_settings.change(SettingsPatch(notify=shown.split()[1]))
    await services.notifications.send_pending()
    assert [url for url, _ in site.notification_sender.sent] == [TOPIC]


async def test_failing_target_is_a_problem_until_it_works(site: FakeSite) -> None:
    notifications = site.leader().services.notifications
    site.notification_sender.down = {HOOK}
    await notifications.send_pending()
    assert "Can’t notify https://example.org/***" in to_text(notifications.problem())
    assert "secret" not in notifications.problem()
    site.notification_sender.down = set()
    await notifications.send_pending()
    assert notifications.problem() == ""


async def test_removed_target_is_no_problem(site: FakeSite) -> None:
    services = site.leader().services
    site.notification_sender.down = {HOOK}
    await services.notifications.send_pending()
    await services.cluster_settings.change(SettingsPatch(notify=TOPIC))
    assert services.notifications.problem() == ""


async def test_history_names_the_chosen_events_in_words(site: FakeSite) -> None:
    await site.leader().services.cluster_settings.change(SettingsPatch(notify_on="task_completed,node_lost"))
    text = to_text(event_message(site.leader().replica.state.history.entries[-1]))
    assert "A download is completed, A node goes offline" in text
