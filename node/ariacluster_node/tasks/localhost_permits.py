"""Permit links to this machine if the node's owner has added them. Other such links need `--allow-local`.

The permissions are in the data folder, not in the log, which every member can write. Each is for one task with the request
that the owner entered: it doesn't hold for a copy of the task, or after a change of its links, headers or proxy.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass

import msgspec

from ariacluster.domain.errors import AriaClusterError, StartFailed, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.host.machine import HOSTS_FILE
from ariacluster.protocol.allowed_networks import ip_of, is_own_name, is_this_machine
from ariacluster.protocol.host_check import KnownHosts
from ariacluster_node.cluster.data_folder import Permission
from ariacluster_node.state.commands import Submit
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.origin_servers import origins_of
from ariacluster_node.state.replica import Replica

LOOKUP_TIMEOUT_S = 1.0
"""Seconds to wait for the lookup of a name that may mean this machine.

Such names are in the hosts file or on the LAN, and resolve quickly. A dead name server must not hold up other links.
"""

MAX_LOOKUPS = 16
"""Maximum number of names that are looked up for one request. A long list of links must not flood the name server."""

HARMLESS_OPTIONS = frozenset(
    {
        "connect-timeout", "keep-page", "lowest-speed-limit", "max-connection-per-server", "max-download-limit",
        "max-tries", "max-upload-limit", "min-split-size", "retry-wait", "seed-ratio", "seed-time", "select-file", "split",
        "timeout",
    }
)  # fmt: skip
"""The options that don't affect what a server is asked. Anybody may change them without voiding a task's permission."""


@dataclass(eq=False)
class LocalhostPermits:
    """Grants, stores and checks the permissions of tasks to download from servers on this machine."""

    replica: Replica
    me: Member
    credentials: CredentialStore
    permissions: dict[str, Permission]
    """The permissions by task id. At the start, they are those that were last passed to `save`."""
    _: KW_ONLY
    save: Callable[[dict[str, Permission]], Awaitable[None]]
    """Writes all permissions to the disk."""
    lookup: Callable[[str], Awaitable[list[str]]] | None
    """Returns the addresses of a name, or raises `OSError`. None if names are left to a proxy to look up."""
    known_hosts: KnownHosts
    """The names that the owner has given to this machine."""

    def __post_init__(self) -> None:
        self._from_earlier_runs = set(self.permissions)
        self._saving = asyncio.Lock()

    def servers_of(self, task: Task) -> tuple[str, ...]:
        """Return the servers on this machine (`host:port`) that the task may use."""
        with suppress(AriaClusterError):
            if (known := self.permissions.get(task.id)) and known.request == self._digest(task.spec):
                return known.servers
        return ()

    async def permit(self, submits: Sequence[Submit]) -> list[Submit]:
        """Save a permission for each of the owner's new tasks whose links lead to this machine, and return all the commands.

        The permitted tasks are pinned to this node, because on any other node their links would lead to that node's machine.
        """
        me = self.replica.state.record_of(self.me)
        origins = {
            submit.task: origins_of(submit.spec)
            for submit in submits
            if me.may_run(submit.spec.node, submit.spec.tags.items())
        }
        own = await self._own_hosts(_host_of(origin) for task_origins in origins.values() for origin in task_origins)
        new = {
            submit.task: Permission(self._digest(submit.spec), servers)
            for submit in submits
            if (servers := tuple(origin for origin in origins.get(submit.task, ()) if _host_of(origin) in own))
        }
        if new:
            await self._add(new)
        replace = msgspec.structs.replace
        return [
            replace(submit, spec=replace(submit.spec, node=self.me.id)) if submit.task in new else submit
            for submit in submits
        ]

    async def own_servers(self, spec: TaskSpec) -> tuple[str, ...]:
        """Return the servers that `permit` would allow a task with this spec to use."""
        me = self.replica.state.record_of(self.me)
        origins = origins_of(spec) if me.may_run(spec.node, spec.tags.items()) else ()
        own = await self._own_hosts(map(_host_of, origins))
        return tuple(origin for origin in origins if _host_of(origin) in own)

    async def _own_hosts(self, hosts: Iterable[str]) -> set[str]:
        """Return the hosts that are this machine."""
        distinct = dict.fromkeys(hosts)
        own = await asyncio.to_thread(lambda: {host for host in distinct if is_own_name(host) or is_this_machine(host)})

        async def look_up(name: str) -> None:
            with suppress(OSError):  # `TimeoutError` is an `OSError`, too.
                async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                    if self.lookup and any(map(is_this_machine, await self.lookup(name))):
                        own.add(name)

        names = await asyncio.to_thread(self._chosen_by_owner, distinct.keys() - own)
        await asyncio.gather(*map(look_up, names[:MAX_LOOKUPS]))
        return own

    def _chosen_by_owner(self, hosts: Iterable[str]) -> list[str]:
        """Return those of the host names that are in the hosts file or that the owner has given to this machine.

        Only these may count as this machine, because anybody can point a public name to it. This reads a file, and so blocks.
        """
        listed: set[str] = set()
        with suppress(OSError):
            lines = HOSTS_FILE.read_text(encoding="utf-8", errors="replace").lower().splitlines()
            listed = {name for line in lines for name in line.partition("#")[0].split()[1:]}
        return [host for host in hosts if ip_of(host) is None and (host in listed or host in self.known_hosts)]

    async def _add(self, new: dict[str, Permission]) -> None:
        async with self._saving:
            # Only permissions from earlier runs of the node are cleaned up, because newer tasks may not have reached the
            # state yet.
            is_complete = self.replica.has_all_tasks
            removed = self._from_earlier_runs - self.replica.state.tasks.keys() if is_complete else set()
            permissions = {
                task: permission for task, permission in self.permissions.items() if task not in removed
            } | new
            try:
                await self.save(permissions)
            except StartFailed as error:
                raise Unavailable(error.message) from None
            self.permissions = permissions

    def _digest(self, spec: TaskSpec) -> str:
        """Return a hash of what the task sends to its servers.

        The spec is decrypted first, because a merge of clusters changes the encryption key.
        """
        spec = self.credentials.decrypt(spec)
        options = {key: value for key, value in spec.options.items() if key not in HARMLESS_OPTIONS}
        request = (spec.urls, spec.headers, options, spec.document)
        return hashlib.sha256(msgspec.json.encode(request, order="deterministic")).hexdigest()


def _host_of(origin: str) -> str:
    return origin.rpartition(":")[0]
