"""The forms' answers if a change of access doesn't reach every node, and the names of browsers."""

from unittest.mock import AsyncMock, Mock

import pytest
from starlette.requests import Request

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import NoLeader, UnknownOutcome
from ariacluster.protocol.lock import AccessChangeResource
from ariacluster_node.lock import lock_and_login
from ariacluster_ui.live_updates import Publisher
from ariacluster_ui.login_check import Logins
from ariacluster_ui.login_forms import LoginForms, _browser_of
from ariacluster_ui.store import Store, credential
from tests.support.fakes.served_site import served_site
from tests.support.locked import PASSWORD


def post(*headers: tuple[bytes, bytes]) -> Request:
    return Request({"type": "http", "method": "POST", "scheme": "http", "headers": list(headers)})


async def test_unconfirmed_password_logs_in_and_names_the_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock_and_login, "CONFIRM_TIMEOUT_S", 0.3)
    async with served_site("alpha", "beta", "gamma", scheduling=False) as site:
        api = site.apis["alpha"]
        services = api.node.services
        store, local_token = Store(api.url, token=services.owner_token), services.authenticator.local_token
        plan = await NodeClient(api.url, token=local_token).lock_plan()
        site.peers.unreachable.add(site.nodes["gamma"].api_address)
        logins = Logins(store, Publisher(store))
        store._clients_ready.set()
        credential.set(local_token)
        form = {"password": PASSWORD, "repeated": PASSWORD, "confirm": plan.confirm}
        response = await LoginForms(store, logins)._set_first_password(post(), form)
    assert "Set-Cookie" in response.headers
    assert b"not confirmed by gamma" in bytes(response.body)


@pytest.mark.parametrize(
    ("outcome", "warning"),
    [
        (AccessChangeResource(locked=False, offline=["pi"]), b"Offline: pi"),
        (UnknownOutcome("auth.unconfirmed", nodes=["pi"]), b"not confirmed by pi"),
        (NoLeader("There is no leader."), b"may still accept its login. There is no leader."),
    ],
)
async def test_incomplete_logout_deletes_the_cookie_and_warns(outcome: object, warning: bytes) -> None:
    store = Mock(access=AsyncMock(return_value=Mock(scope="admin", cluster_name="home")))
    store.client_of.return_value.logout = AsyncMock(side_effect=[outcome])
    tab = Mock(credential="session")
    forms = LoginForms(store, Logins(store, Mock(tabs={"tab": tab})))
    response = await forms._logout(post((b"cookie", b"ariacluster_login_home=session")))
    assert warning in bytes(response.body)
    assert "Max-Age=0" in response.headers["Set-Cookie"]
    tab.client.delete.assert_called_once()


@pytest.mark.parametrize(
    ("user_agent", "name"),
    [
        (b"Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", "firefox"),
        (b"Mozilla/5.0 AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36 Edg/140.0.0.0", "edge"),
        (b"Mozilla/5.0 AppleWebKit/537.36 Chrome/140.0.0.0 Mobile Safari/537.36", "chrome"),
        (b"Mozilla/5.0 (iPhone) AppleWebKit/605.1.15 Version/18.0 Mobile/15E148 Safari/604.1", "safari"),
        (b"<script>", "browser"),
    ],
)
def test_login_is_named_after_the_browser(user_agent: bytes, name: str) -> None:
    assert _browser_of(post((b"user-agent", user_agent))) == name
