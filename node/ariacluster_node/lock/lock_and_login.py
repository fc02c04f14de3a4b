"""Lock and unlock the cluster, log in, and change the password and the tokens."""

import asyncio
import hashlib
import re
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgspec
import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, Unauthorized, UnknownOutcome
from ariacluster.domain.member import Member
from ariacluster.domain.settings import SETTINGS, sensitive_values, setting_text
from ariacluster.protocol.lock import (
    AccessChangeResource,
    LockMember,
    LockPlanResource,
    LockSetting,
    NewTokenResource,
    Scope,
    SessionResource,
    TokenResource,
    check_new_password,
)
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster_settings import without_secrets
from ariacluster_node.lock.authentication import Authenticator, digest_of
from ariacluster_node.lock.guess_limit import GuessLimit
from ariacluster_node.peers.access import Lock, Token
from ariacluster_node.peers.passwords import create_lock, hash_password, verify_password
from ariacluster_node.state.commands import SetLock
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.handlers.lock_handlers import (
    is_only_delivered,
    review_hash,
    risky_downloads,
    unowned_settings,
)
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, finish_in_thread

log = structlog.get_logger()

MAX_TOKENS = 100
"""The most tokens of a cluster. The lock with all its tokens must fit into one log entry."""

CONFIRM_TIMEOUT_S = 6.0
"""How long an online member is asked to confirm a change. A member that has just gone away counts as offline by then."""

RETRY_DELAY_S = 0.2

IDLE_INTERVAL_S = 3600.0
"""The longest sleep of `keep_locked` in a locked cluster. A change of the lock wakes it earlier."""

MAX_TOKEN_NAME_CHARS = 32

_TOKEN_NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{MAX_TOKEN_NAME_CHARS - 1}}}")


@dataclass(eq=False)
class LockService:
    """Locks and unlocks the cluster, checks logins, and changes the password and the tokens.

    A change needs an up-to-date state, and returns once every online member enforces it. It raises `UnknownOutcome` if a member
    doesn't confirm that, and `Conflict` if it needs a lock and the cluster is open.
    """

    replica: Replica
    local_node: LocalNode
    node_status: NodeStatuses
    authenticator: Authenticator
    credentials: CredentialStore
    peer_client: PeerClient
    clock: Clock
    guess_limit: GuessLimit

    def __post_init__(self) -> None:
        self._hashing = asyncio.Lock()
        """Held while a password is checked. Only one check runs at a time, because each takes much memory."""
        self._access_changed = WakeEvent()
        self.local_node.watch_access(self._access_changed)
        self._changing = asyncio.Lock()
        """Held while the lock is changed, because only one of several concurrent changes would succeed."""

    def plan(self) -> LockPlanResource:
        """Return the members, settings and downloads that the owner has to check before locking the cluster."""
        state = self.replica.committed
        shown = (state.access_version, sorted(state.members), review_hash(state))
        public = without_secrets(state.settings, self.credentials)
        values, unowned = sensitive_values(public), unowned_settings(state)
        for name in values.keys() & SETTINGS:
            values[name] = setting_text(name, getattr(public, name))
        return LockPlanResource(
            locked=state.lock is not None,
            members=[
                LockMember(
                    id=member.id,
                    name=member.name,
                    address=member.api_address,
                    online=self.node_status.is_reachable(member.id),
                )
                for member in sorted(state.members.values(), key=lambda member: member.name)
            ],
            notify=public.notify_targets,
            settings=[LockSetting(name=name, value=value, reset=name in unowned) for name, value in values.items()],
            paused_downloads=sum(not is_only_delivered(task) for task in risky_downloads(state)),
            tokens=[token.name for token in self.tokens()],
            confirm=hashlib.sha256(msgspec.json.encode(shown)).hexdigest(),
        )

    async def lock(self, password: str, confirm: str) -> AccessChangeResource:
        """Lock the cluster with this password, and reset the settings and pause the downloads that `plan` lists.

        The new lock ends all logins, tokens and share links. Raises `Conflict` if `confirm` is not that of the current plan.
        """
        check_new_password(password)
        lock = await finish_in_thread(create_lock, password)
        if confirm != self.plan().confirm:
            raise Conflict("auth.plan_changed")
        state = self.replica.committed
        await self.replica.change(SetLock(lock, state.access_version, expected_review=review_hash(state)))
        return await self._wait_for_members()

    async def keep_locked(self, password: str) -> None:
        """Lock the cluster whenever it is open, with the password from this node's settings. Runs until cancelled."""
        local_node = self.local_node
        while True:
            if local_node.access.lock:
                await self._access_changed.wait(IDLE_INTERVAL_S)
                continue
            # Enforce a local lock until the cluster has one, so that logins work even without a majority for weeks.
            local_node.own_lock = await finish_in_thread(create_lock, password)
            while local_node.access.lock is None:
                with suppress(AriaClusterError):
                    await self._lock_unasked(local_node.own_lock)
                await self._access_changed.wait(RETRY_DELAY_S)
            # Discard the local lock's key, so that its logins don't become valid again if the cluster is ever unlocked.
            local_node.own_lock = create_lock(None)

    async def _lock_unasked(self, lock: Lock) -> None:
        """Lock an open cluster without a user's confirmation, and log a warning. Do nothing if this node can't write yet."""
        if not (self.replica.has_leader and self.local_node.has_registered):
            return
        await self.replica.sync_for_write()
        state, plan = self.replica.committed, self.plan()
        if plan.locked:
            return
        await self.replica.change(SetLock(lock, state.access_version, expected_review=review_hash(state)))
        log.warning(
            "cluster locked with the password in the settings",
            nodes=[member.name for member in plan.members],
            reset=[setting.name for setting in plan.settings if setting.reset],
            hint="these nodes keep full access; remove a stranger's with `ariacluster node rm --force NAME`",
        )

    async def unlock(self) -> AccessChangeResource:
        """Remove the lock with its password and tokens, so that the cluster is open again."""
        servers: list[str] = []

        def remove(_: Lock) -> None:
            servers[:] = self.replica.state.settings.logins

        await self._change(remove)
        return replace(await self._wait_for_members(), forgotten_logins=servers)

    async def login(self, password: str, address: str) -> SessionResource:
        """Return a session for the cluster's password. This needs no leader.

        A wrong password counts against the IP `address`. Raises `Unauthorized` or `TooManyGuesses`.
        """
        return self.authenticator.create_session(await self._verify(password, address, field="password"))

    async def change_password(self, password: str, old_password: str | None, address: str) -> AccessChangeResource:
        """Set a new password, which ends all logins but keeps tokens and share links.

        `old_password` is checked like a login, unless it is None.
        """
        check_new_password(password)
        verified = None if old_password is None else await self._verify(old_password, address, field="old_password")
        password_hash = await finish_in_thread(hash_password, password)

        def change(lock: Lock) -> Lock:
            if verified and verified.password_hash != lock.password_hash:
                raise Unauthorized("auth.wrong_password", field="old_password")
            return replace(lock, password_hash=password_hash)

        await self._change(change)
        return await self._wait_for_members()

    def tokens(self) -> list[TokenResource]:
        """Return the tokens, the oldest first."""
        lock = self.authenticator.lock
        if lock is None:
            return []
        return [
            TokenResource(name=token.name, scope=token.scope, created_at=to_datetime(token.created_at))
            for token in lock.tokens
        ]

    async def create_token(self, name: str, scope: Scope) -> NewTokenResource:
        """Add a token, and return it with its secret, which is not stored.

        Raises `InvalidInput` for an invalid name, and `Conflict` if the name is taken or there are too many tokens.
        """
        if not _TOKEN_NAME.fullmatch(name):
            raise InvalidInput("auth.invalid_name", most=MAX_TOKEN_NAME_CHARS, field="name")
        secret, now = secrets.token_hex(32), self.clock.now()

        def add(lock: Lock) -> Lock:
            if any(token.name == name for token in lock.tokens):
                raise Conflict("auth.name_taken", name=name, field="name")
            if len(lock.tokens) >= MAX_TOKENS:
                raise Conflict("auth.many_tokens", most=MAX_TOKENS)
            return replace(lock, tokens=(*lock.tokens, Token(name, digest_of(secret), scope, now)))

        await self._change(add)
        # Return the token even if a member doesn't confirm it: it exists, and its secret can be shown only now.
        with suppress(UnknownOutcome):
            await self._wait_for_members()
        return NewTokenResource(name=name, scope=scope, created_at=to_datetime(now), token=secret)

    async def revoke_token(self, name: str) -> AccessChangeResource:
        """Remove the token with this name. Raises `NotFound` if there is none."""

        def remove(lock: Lock) -> Lock:
            kept = tuple(token for token in lock.tokens if token.name != name)
            if kept == lock.tokens:
                raise NotFound("auth.unknown_token", name=repr(name))
            return replace(lock, tokens=kept)

        await self._change(remove)
        return await self._wait_for_members()

    async def confirm(self) -> None:
        """Return once this node enforces all committed changes, and would do so after a restart."""
        await self.local_node.enforce_committed_access()
        await self._save()

    async def _save(self) -> None:
        """Write the lock and the members that this node enforces to its disk."""
        # Without the shield, the thread of a cancelled call would go on writing at the same time as that of the next call.
        await asyncio.shield(self.local_node.save_access())

    async def _verify(self, password: str, address: str, *, field: str) -> Lock:
        """Check a password, and return the lock that it opens. That lock may have been replaced during the check.

        Raises `Unauthorized` for the request's `field`, or `TooManyGuesses`.
        """
        lock = _require_lock(self.authenticator.lock)

        async def is_right() -> bool:
            async with self._hashing:
                return await finish_in_thread(verify_password, password, lock.password_hash, in_slot=False)

        if not await self.guess_limit.check(address, lock.password_hash, is_right):
            log.warning("wrong password", address=address)
            raise Unauthorized("auth.wrong_password", field=field)
        return lock

    async def _change(self, change: Callable[[Lock], Lock | None]) -> None:
        """Commit the result of applying `change` to the current lock; None unlocks. Raises `Conflict` in an open cluster."""

        def command() -> SetLock:
            state = self.replica.committed
            return SetLock(change(_require_lock(state.lock)), state.access_version)

        async with self._changing:
            await self.replica.change_current(command)

    async def _wait_for_members(self) -> AccessChangeResource:
        """Wait until all online members enforce the committed lock. Raises `UnknownOutcome` if one doesn't confirm that."""
        members = sorted(self.replica.committed.members.values(), key=lambda member: member.name)
        confirmed = await asyncio.gather(*map(self._ask_to_confirm, members))
        missing = [member for member, is_done in zip(members, confirmed, strict=True) if not is_done]
        if online := [member.name for member in missing if self.node_status.is_reachable(member.id)]:
            if online == [member.name for member in missing if member.id in self.replica.no_path_to]:
                me = self.replica.state.name_of(self.replica.node_id)
                raise UnknownOutcome("auth.unconfirmed_no_path", nodes=online, node=me)
            raise UnknownOutcome("auth.unconfirmed", nodes=online)
        return AccessChangeResource(
            locked=self.authenticator.lock is not None, offline=[member.name for member in missing]
        )

    async def _ask_to_confirm(self, member: Member) -> bool:
        """Ask a member until it confirms that it enforces the committed lock, and return whether it did in time.

        An offline member is asked once, because it may have just come back.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIRM_TIMEOUT_S):
                while True:
                    self.node_status.keep_watching()
                    with suppress(AriaClusterError):
                        if member.id == self.replica.node_id:
                            await self._save()
                        else:
                            await self.peer_client.confirm_access(member)
                        return True
                    if not self.node_status.is_reachable(member.id):
                        break
                    await asyncio.sleep(RETRY_DELAY_S)
        return False


def _require_lock(lock: Lock | None) -> Lock:
    if lock is None:
        raise Conflict("auth.open")
    return lock
