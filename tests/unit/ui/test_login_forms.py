"""The form that locks the cluster, and its answer if not every member has confirmed the lock."""

import pytest
from starlette.requests import Request

from ariacluster.client.client import NodeClient
from ariacluster.protocol.lock import LockPlanResource, LockSetting
from ariacluster_node.lock import lock_and_login
from ariacluster_ui.live_updates import Publisher
from ariacluster_ui.login_check import Logins
from ariacluster_ui.login_forms import LoginForms
from ariacluster_ui.plain_pages import render
from ariacluster_ui.store import Store, credential
from tests.support.fakes.served_site import served_site
from tests.support.locked import PASSWORD, proof_of_ownership


async def test_unconfirmed_lock_logs_in_and_names_the_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock_and_login, "CONFIRM_TIMEOUT_S", 0.3)
    async with served_site("alpha", "beta", "gamma", scheduling=False) as site:
        api = site.apis["alpha"]
        store, proof = Store(api.url), proof_of_ownership(api.node.services.authenticator)
        plan = await NodeClient(api.url, token=proof).lock_plan()
        site.peers.unreachable.add(site.nodes["gamma"].api_address)
        logins = Logins(store, Publisher(store))
        store._clients_ready.set()
        credential.set(proof)
        response = await LoginForms(store, logins)._lock_as_owner(
            Request({"type": "http", "method": "POST", "scheme": "http", "headers": []}),
            {"password": PASSWORD, "repeated": PASSWORD, "confirm": plan.confirm},
        )
    assert "Set-Cookie" in response.headers
    assert b"not confirmed by gamma" in bytes(response.body)


def test_lock_form_names_settings_as_the_settings_page_does() -> None:
    settings = [LockSetting(name=name, value="desk", reset=True) for name in ("deliver_to", "rpc_options.dir")]
    plan = LockPlanResource(locked=False, members=[], notify=[], settings=settings, tokens=[], confirm="")
    page = bytes(render(Request({"type": "http", "headers": []}), "lock", plan=plan).body)
    assert b"Save to: " in page and b"rpc_options.dir: " in page
