"""Remember the keys of SFTP servers at their first use, refuse other keys, and let an owner or `admin` accept them."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from weakref import WeakValueDictionary

from ariacluster.domain.causes import details_of
from ariacluster.domain.errors import AriaClusterError, InvalidInput
from ariacluster.domain.task import Task, TaskState
from ariacluster.domain.url_parser import Url, split
from ariacluster.messages import message
from ariacluster.protocol.task_resources import ServerKeysResult
from ariacluster_node.gateway.auth.interface import KeyCheck, key_name_of
from ariacluster_node.state import proposals
from ariacluster_node.state.commands import AcceptServerKeys, LearnServerKeys, Retry
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.queries.server_keys import MAX_FINGERPRINTS, has_room, is_unowned
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.retry import key_refusal, refused_key
from ariacluster_node.system.concurrency import in_turns

HAND_OVER_S = 2.0
"""How often a node looks for a leader while it has keys that it has learned alone."""

_SERVER = re.compile(r"sftp://(?:[\w.-]{1,253}|\[[\w.:%-]{2,64}\]):[0-9]+")
"""Matches a real server's name. A stranger's proxy answers for any name, which would get into the log and into the command that
the error advises."""

_FINGERPRINT = re.compile(r"SHA256:[A-Za-z0-9+/]{43}")


class KnownKeys(KeyCheck):
    """The keys of SFTP servers: those in the state, and those that this node has learned without a leader.

    `load` and `save` read and write the latter, so that they outlast a restart.
    """

    def __init__(
        self,
        replica: Replica,
        load: Callable[[], Awaitable[dict[str, ServerKeys]]],
        save: Callable[[dict[str, ServerKeys]], Awaitable[None]],
    ) -> None:
        self._replica = replica
        self._load, self._save = load, save
        self._unsent: dict[str, ServerKeys] | None = None
        """The keys that the cluster doesn't have yet, by server; None until they are loaded."""
        self._saving = asyncio.Lock()
        self._has_unsent = asyncio.Event()
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """A lock for each server, so that many first connections at once fetch its other keys only once."""
        self._last_refused: dict[str, tuple[str, str]] = {}
        """For known servers: the fingerprint and type of the key that was refused last. A listing leaves no other trace."""

    def knows(self, url: Url) -> bool:
        return self._keys_of(key_name_of(url)) is not None

    async def objection(
        self,
        server: str,
        fingerprint: str,
        *,
        key_type: str,
        proxy: str,
        task_id: str,
        fetch_others: Callable[[], Awaitable[list[str]]],
    ) -> str:
        if not _SERVER.fullmatch(server):
            return "input.server_name"
        async with self._turns.setdefault(server, asyncio.Lock()):
            await self._load_unsent()
            name = f"{server} via {proxy}" if proxy and not self._keys_of(server) else server
            known, new = self._keys_of(name), ServerKeys((fingerprint,))
            if known is None and has_room(self._replica.state, new, len(self._unsent or ())):
                await self._learn(name, ServerKeys((fingerprint, *await fetch_others())))
            # Another node may have been first, so the result in the state counts.
            known = self._keys_of(name)
            if known and fingerprint in known.fingerprints:
                return ""
            if proxy:  # An accepted key counts for the real server, so a proxy must not be able to suggest one.
                return message("failure.server_key_proxy", server=server, proxy=proxy)
            if known is None:
                return message("failure.server_key_unknown", server=server, fingerprint=fingerprint)
            self._last_refused[server] = fingerprint, key_type
            return message("failure.server_key_changed", server=server, fingerprint=fingerprint, type=key_type)

    async def accept(self, link: str, fingerprints: Sequence[str]) -> ServerKeysResult:
        """Replace the old keys of a link's server by these, and restart the tasks that they have stopped."""
        url = split(link)
        if url.scheme != "sftp" or not _SERVER.fullmatch(key_name_of(url)):
            raise InvalidInput("server_key.address", field="server")
        if not 0 < len(fingerprints) <= MAX_FINGERPRINTS or not all(map(_FINGERPRINT.fullmatch, fingerprints)):
            raise InvalidInput("server_key.fingerprint", most=MAX_FINGERPRINTS, field="fingerprints")
        server = key_name_of(url)
        state = self._replica.state

        async def stopped(task_ids: Iterable[str]) -> dict[str, str]:
            """Return the fingerprint of the server's key that has stopped each of these tasks, if any has."""
            tasks = (state.tasks.get(task_id) async for task_id in in_turns(list(task_ids)))
            return {task.id: key[1] async for task in tasks if task and (key := refused_key(task)) and key[0] == server}

        refused = await stopped([*state.by_state[TaskState.FAILED].values(), *state.scheduled])
        # A server has several keys, and `ssh` shows another one than aria2 uses. Accepting that one would change nothing.
        if refused and set(fingerprints).isdisjoint(refused.values()):
            shown = sorted(set(refused.values()))[:MAX_FINGERPRINTS]
            raise InvalidInput("server_key.other", server=server, shown=shown, field="fingerprints")
        restarted = [state.tasks.get(task_id) for task_id, key in refused.items() if key in fingerprints]
        failed = [task.id for task in restarted if task and task.state is TaskState.FAILED]
        syncs = sorted(task.id for task in restarted if task and task.state is not TaskState.FAILED)[
            : proposals.MAX_COMMANDS
        ]
        keys = ServerKeys(tuple(fingerprints))
        key_type = self._type_of(server, fingerprints[0], restarted) if len(fingerprints) == 1 else ""
        await self._replica.change(AcceptServerKeys(server, keys, tuple(syncs), key_type))
        outcomes = await self._replica.propose([Retry(task_id) for task_id in failed]) if failed else []
        return ServerKeysResult(server, len(syncs) + outcomes.count(None))

    async def run(self) -> None:
        """Hand over the keys that this node has learned alone whenever it has a leader, until cancelled."""
        await self._load_unsent()
        while True:
            await self._has_unsent.wait()
            if self._replica.ready and not self._replica.standalone:
                with suppress(AriaClusterError):
                    await self._hand_over()
            await asyncio.sleep(HAND_OVER_S)

    async def _hand_over(self) -> None:
        sent = dict(self._unsent or {})
        await self._replica.propose([LearnServerKeys(name, keys) for name, keys in sent.items()])
        async with self._saving:
            await self._store({name: keys for name, keys in (self._unsent or {}).items() if name not in sent})

    def _type_of(self, server: str, fingerprint: str, stopped: Iterable[Task | None]) -> str:
        """Return the type of a key that this node has refused, or that has stopped these tasks; else an empty string."""
        last_fingerprint, last_type = self._last_refused.get(server, ("", ""))
        if last_fingerprint == fingerprint:
            return last_type
        task = next(filter(None, stopped), None)
        return str(details_of(key_refusal(task)).get("type", "")) if task else ""

    def _keys_of(self, name: str) -> ServerKeys | None:
        state = self._replica.state
        keys = state.server_keys.get(name) or (self._unsent or {}).get(name)
        return None if keys and state.lock and is_unowned(state, keys) else keys

    async def _learn(self, name: str, keys: ServerKeys) -> None:
        try:
            if not self._replica.standalone:
                await self._replica.propose([LearnServerKeys(name, keys)])
                return
        except AriaClusterError:
            if not self._replica.standalone:
                raise
        async with self._saving:
            await self._store((self._unsent or {}) | {name: keys})

    async def _load_unsent(self) -> None:
        async with self._saving:
            if self._unsent is None:
                self._set_unsent(await self._load())

    async def _store(self, unsent: dict[str, ServerKeys]) -> None:
        await self._save(unsent)
        self._set_unsent(unsent)

    def _set_unsent(self, unsent: dict[str, ServerKeys]) -> None:
        self._unsent = unsent
        if unsent:
            self._has_unsent.set()
        else:
            self._has_unsent.clear()
