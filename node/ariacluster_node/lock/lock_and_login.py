"""Set, check and remove the password, and create and revoke tokens."""

import asyncio
import hashlib
import re
import secrets
from contextlib import suppress
from dataclasses import dataclass

import msgspec
import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, Unauthorized, UnknownOutcome
from ariacluster.domain.member import Member
from ariacluster.protocol.lock import (
    AccessChangeResource,
    LockMember,
    LockPlanResource,
    NewTokenResource,
    Scope,
    TokenResource,
    check_new_password,
)
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.cluster_settings.service import without_secrets
from ariacluster_node.lock.authentication import Authenticator, digest_of, unexpired
from ariacluster_node.lock.guess_limit import GuessLimit
from ariacluster_node.peers.access import Lock, Token
from ariacluster_node.peers.passwords import create_lock, hash_password, verify_password
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent, finish_in_thread

log = structlog.get_logger()

MAX_TOKENS = 100
"""The most tokens of programs in a cluster. The lock with all its tokens must fit into one log entry."""

CONFIRM_TIMEOUT_S = 6.0
"""How long an online member is asked to confirm a change. A member that has just gone away counts as offline by then."""

RETRY_DELAY_S = 0.2

IDLE_INTERVAL_S = 3600.0
"""The longest sleep of `keep_password` in a cluster that has one. A change of the lock wakes it earlier."""

MAX_TOKEN_NAME_CHARS = 32

_TOKEN_NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{MAX_TOKEN_NAME_CHARS - 1}}}")


@dataclass(eq=False)
class LockService:
    """Changes the password and the tokens, and checks passwords.

    A change needs an up-to-date state, and returns once every online member enforces it. It raises `UnknownOutcome` if a member
    doesn't confirm that, and `Conflict` if it needs a password and the cluster has none.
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

    def plan(self) -> LockPlanResource:
        """Return the members and tokens that the user has to check before setting the password."""
        state, lock = self.replica.committed, self.authenticator.lock
        ending = lock.program_tokens if lock.password_hash else ()
        shown = (lock.login_digest, sorted(state.members), ending)
        return LockPlanResource(
            locked=bool(lock.password_hash),
            members=[
                LockMember(
                    id=member.id,
                    name=member.name,
                    address=member.api_address,
                    online=self.node_status.is_reachable(member.id),
                )
                for member in sorted(state.members.values(), key=lambda member: member.name)
            ],
            notify=without_secrets(state.settings, self.credentials).notify_targets,
            tokens=[token.name for token in ending],
            confirm=hashlib.sha256(msgspec.json.encode(shown)).hexdigest(),
        )

    async def lock(self, password: str, confirm: str) -> AccessChangeResource:
        """Set the password and a new key, which ends all logins and share links, and the tokens that `plan` lists.

        Raises `Conflict` if `confirm` is not that of the current plan.
        """
        check_new_password(password)
        new = await finish_in_thread(create_lock, password)

        def renewed(lock: Lock) -> Lock:
            if confirm != self.plan().confirm:
                raise Conflict("auth.plan_changed")
            return new if lock.password_hash else replace(new, tokens=lock.program_tokens)

        await self.local_node.change_lock(renewed)
        return await self.wait_for_members()

    async def keep_password(self, password: str) -> None:
        """Set the password from this node's settings whenever the cluster has none. Runs until cancelled."""
        while True:
            if self.local_node.lock.password_hash:
                await self._access_changed.wait(IDLE_INTERVAL_S)
                continue
            if self.replica.has_leader and self.local_node.has_registered:
                with suppress(AriaClusterError):
                    await self._set_first_password(password)
            await self._access_changed.wait(RETRY_DELAY_S)

    async def _set_first_password(self, password: str) -> None:
        await self.replica.sync_for_write()
        new = await finish_in_thread(create_lock, password)

        def with_password(lock: Lock) -> Lock:
            if lock.password_hash:
                return lock
            return replace(new, tokens=lock.program_tokens, has_unconfirmed_members=lock.has_unconfirmed_members)

        await self.local_node.change_lock(with_password)
        log.info("cluster locked with the password in the settings")

    async def unlock(self) -> AccessChangeResource:
        """Remove the password. Raises `Conflict` if a member would set it again."""
        if names := sorted(member.name for member in self.replica.committed.members.values() if member.has_password):
            raise Conflict("auth.has_password", nodes=names)

        def without_password(lock: Lock) -> Lock:
            # Logins last longer without a password, which must not revive those that have expired.
            return replace(_require_password(lock), password_hash="", tokens=unexpired(lock, self.clock.now()))

        await self.local_node.change_lock(without_password)
        return await self.wait_for_members()

    async def check_password(self, password: str, address: str) -> None:
        """Raise `Unauthorized` or `TooManyGuesses` unless this is the cluster's password. This needs no leader.

        A wrong password counts against the IP `address`.
        """
        verified = await self._verify(password, address, field="password")
        if verified.password_hash != self.authenticator.lock.password_hash:
            raise Unauthorized("auth.wrong_password", field="password")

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
            return replace(_require_password(lock), password_hash=password_hash, tokens=lock.program_tokens)

        await self.local_node.change_lock(change)
        return await self.wait_for_members()

    def tokens(self, current: str = "") -> list[TokenResource]:
        """Return the tokens of programs and logins, the oldest first. `current` is the name of the asking client's own."""
        return [
            TokenResource(
                name=token.name,
                scope=token.scope,
                created_at=to_datetime(token.created_at),
                kind="login" if token.is_login else "program",
                is_current=token.name == current,
            )
            for token in self.authenticator.tokens()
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
            if len(lock.program_tokens) >= MAX_TOKENS:
                raise Conflict("auth.many_tokens", most=MAX_TOKENS)
            return replace(lock, tokens=(*lock.tokens, Token(name, digest_of(secret), scope, now)))

        await self.local_node.change_lock(add)
        # Return the token even if a member doesn't confirm it: it exists, and its secret can be shown only now.
        with suppress(UnknownOutcome):
            await self.wait_for_members()
        return NewTokenResource(name=name, scope=scope, created_at=to_datetime(now), token=secret)

    async def revoke_token(self, name: str) -> AccessChangeResource:
        """Remove the token with this name. Raises `NotFound` if there is none."""
        if self.authenticator.end_unsaved(name):
            return AccessChangeResource(locked=bool(self.authenticator.lock.password_hash), offline=[])
        await self.replica.sync_for_write()

        def remove(lock: Lock) -> Lock:
            kept = tuple(token for token in lock.tokens if token.name != name)
            if kept == lock.tokens:
                raise NotFound("auth.unknown_token", name=repr(name))
            return replace(lock, tokens=kept)

        await self.local_node.change_lock(remove)
        return await self.wait_for_members()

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
        lock = _require_password(self.authenticator.lock)

        async def is_right() -> bool:
            async with self._hashing:
                return await finish_in_thread(verify_password, password, lock.password_hash, in_slot=False)

        if not await self.guess_limit.check(address, lock.password_hash, is_right):
            log.warning("wrong password", address=address)
            raise Unauthorized("auth.wrong_password", field=field)
        return lock

    async def wait_for_members(self) -> AccessChangeResource:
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
            locked=bool(self.authenticator.lock.password_hash), offline=[member.name for member in missing]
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


def _require_password(lock: Lock) -> Lock:
    if not lock.password_hash:
        raise Conflict("auth.open")
    return lock
