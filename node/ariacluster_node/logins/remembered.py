"""Hand the remembered logins to this node's requests, and stop as soon as a server refuses one."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import structlog

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.settings import MAX_TEXT_CHARS, RememberedLogin
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import server_of
from ariacluster.messages import message
from ariacluster.protocol.requests import ServerLogin
from ariacluster.timing import loop_time
from ariacluster_node.gateway.auth.interface import TRIAL_VALID_S, Login, Logins
from ariacluster_node.state import trust
from ariacluster_node.state.commands import RefuseLogin
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.retry import refusal_message
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()

TRIAL_TIMEOUT_S = 10.0
"""The longest wait for the result of a login's trial. FTP and SSH servers delay a refusal by up to five seconds."""


REPORT_INTERVAL_S = 5.0
"""The pause before a refusal is reported again, if the cluster had no leader."""

MIN_REPORT_INTERVAL_S = 0.5
"""The shortest pause between two reports, because each waiting download asks for one."""

IDLE_S = 3_600.0
"""The longest sleep while there is nothing to report."""


@dataclass
class _Trial:
    """One request that tries a login, while this node's other requests to that server wait."""

    login: Login
    until: float
    """The loop time from which a request starts a new trial."""
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)


class RememberedLogins(Logins):
    """The logins in the cluster's settings, with the trials and refusals that this node has seen.

    The function `is_away` returns whether this node is a laptop in a foreign network.
    """

    def __init__(self, replica: Replica, credentials: CredentialStore, is_away: Callable[[], Awaitable[bool]]) -> None:
        self._replica = replica
        self._credentials = credentials
        self._is_away = is_away
        self._trials: dict[str, _Trial] = {}
        """The latest trial at each server to which this node has sent a login."""
        self._refusals: dict[str, RefuseLogin] = {}
        """The latest refusal that this node has seen at each server. It counts here even before the cluster has stored it."""
        self._wake = WakeEvent()

    def spec_of(self, task: Task) -> TaskSpec:
        """Return the task's spec with `may_use_logins` filled in. Its secrets stay encrypted."""
        state = self._replica.state
        may_use = trust.may_use_logins(task, state.members)
        return msgspec.structs.replace(task.spec, may_use_logins=may_use)

    def find(self, link: str) -> Login | None:
        if not self._stored or (stored := self._stored.get(server := server_of(link))) is None:
            return None
        try:
            entered = msgspec.json.decode(self._credentials.decrypt_secret(stored.secret), type=ServerLogin)
        except AriaClusterError, msgspec.MsgspecError:
            return None
        return Login(**msgspec.structs.asdict(entered), server=server, saved_at=stored.saved_at)

    def may_have_opened(self, links: Sequence[str]) -> bool:
        """Return whether a login, even a forgotten one, may have been sent for one of these links."""
        return any(server in self._stored or server in self._trials for server in map(server_of, links))

    async def take_turn(self, login: Login, *, is_protected: bool) -> str:
        if not is_protected and await self._is_away():
            node = self._replica.state.name_of(self._replica.node_id)
            return message("login.away", server=login.server, node=node)
        if reason := self.why_withheld(login):
            return reason
        trial = self._trials.get(login.server)
        if trial is None or trial.login != login or trial.until <= loop_time():
            self.begin_trial(login)
            return ""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(trial.until):
                await trial.has_ended.wait()
        return self.why_withheld(login)

    def begin_trial(self, login: Login) -> None:
        trial = self._trials.get(login.server)
        if trial is None or trial.login != login or trial.until <= loop_time() or trial.has_ended.is_set():
            self._trials[login.server] = _Trial(login, loop_time() + TRIAL_TIMEOUT_S)

    def end_trial(self, login: Login) -> None:
        trial = self._trials.get(login.server)
        if trial and trial.login == login:
            trial.until = loop_time() + TRIAL_VALID_S
            trial.has_ended.set()

    def refuse(self, login: Login, link: str) -> str:
        if not self.why_withheld(login):
            log.warning("login refused", server=login.server)
            self._refusals[login.server] = RefuseLogin(login.server, login.saved_at, redact_url(link)[:MAX_TEXT_CHARS])
        self.end_trial(login)
        return self.why_withheld(login)

    def unshared_refusals(self) -> list[str]:
        """Return a message for each refusal that is missing in the state, because this node has no leader to report it to."""
        if not self._replica.standalone:
            return []
        return [
            refusal_message(server, msgspec.structs.replace(self._stored[server], refused_link=refusal.link))
            for server, refusal in self._refusals.items()
            if self._is_unreported(refusal)
        ]

    async def run(self) -> None:
        """Report the refusals that the cluster doesn't know yet."""
        while True:
            unreported = [refusal for refusal in self._refusals.values() if self._is_unreported(refusal)]
            if unreported:
                with suppress(AriaClusterError):
                    await self._replica.propose(unreported)
            await self._wake.wait(REPORT_INTERVAL_S if unreported else IDLE_S, at_least=MIN_REPORT_INTERVAL_S)

    @property
    def _stored(self) -> Mapping[str, RememberedLogin]:
        return self._replica.state.settings.logins

    def _is_unreported(self, refusal: RefuseLogin) -> bool:
        stored = self._stored.get(refusal.server)
        return stored is not None and stored.saved_at == refusal.saved_at and not stored.refused_link

    def why_withheld(self, login: Login) -> str:
        stored, own = self._stored.get(login.server), self._refusals.get(login.server)
        if stored is None or stored.saved_at != login.saved_at:
            return message("login.changed", server=login.server)
        if own and self._is_unreported(own):
            stored = msgspec.structs.replace(stored, refused_link=own.link)
            self._wake()  # `run` may have looked while the state was still being imported.
        return refusal_message(login.server, stored)
