"""Announce this node and find the others with zeroconf, also after a change of the network or a suspension."""

import asyncio
import ipaddress
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import structlog
from zeroconf import (
    BadTypeInNameException,
    DNSAddress,
    DNSOutgoing,
    DNSQuestion,
    DNSQuestionType,
    Error,
    RecordUpdate,
    RecordUpdateListener,
    ServiceStateChange,
    Zeroconf,
)
from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

from ariacluster.domain.errors import InvalidInput
from ariacluster.host.clocks import boot_time
from ariacluster.timing import loop_time
from ariacluster_node.cluster.mdns import address_choice
from ariacluster_node.cluster.mdns.records import (
    QUERY_INTERVAL_S,
    SERVICE,
    DuplicateIds,
    entry_name,
    from_txt,
    host,
    node_of_host,
    to_service_info,
)
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.system.concurrency import cancel_and_wait, until_next

log = structlog.get_logger()

REFRESH_INTERVAL_S = 3.0
"""Seconds between checks of the interfaces and of expired records. They send nothing."""

_REANNOUNCE_DELAY_S = 2.5
"""Seconds after a change of address until the node announces itself a second time.

That must be more than a second after the last response with the old address, which zeroconf may delay by 1.2 s.
"""

_QUERY_TIMEOUT_MS = 3000
_QUERY_RETRY_S = 60.0
"""Seconds until a node that did not respond is queried again. Its announcements are always received."""

_MAX_ENTRIES = 1000
"""Limit for the announced services that are tracked, against a flood of records."""

_MAX_QUERIES = 32
"""Limit for the queries about single services that run at the same time. Further services wait for the next check."""

SUSPEND_THRESHOLD_S = 10.0
"""Seconds by which a timer must be late to conclude that the machine was suspended, and not just busy."""

QUERY = 0
"""The flags in the header of a DNS query (RFC 1035 section 4.1.1)."""

CLASS_IN = 1
A, PTR, AAAA, SRV = 1, 12, 28, 33
"""Record types (RFC 1035 section 3.2.2, RFC 3596, RFC 2782)."""


def query_all_nodes() -> DNSOutgoing:
    """Return a query for all nodes."""
    return _build_query((SERVICE, PTR))


def query_own_id(node_id: str) -> DNSOutgoing:
    """Return a query for nodes with this id. A duplicate's record may differ from ours only in its address."""
    return _build_query((entry_name(node_id), SRV), (host(node_id), A), (host(node_id), AAAA))


def _build_query(*questions: tuple[str, int]) -> DNSOutgoing:
    out = DNSOutgoing(QUERY)
    for name, kind in questions:
        out.add_question(DNSQuestion(name, kind, CLASS_IN))
    return out


def clocks() -> tuple[float, ...]:
    """Return the seconds of all clocks that can reveal a suspension.

    Both count sleep. Only the wall clock counts a paused virtual machine.
    """
    return (boot_time(), time.time())


class SuspendDetector:
    """Detect that the machine was suspended. A clock that jumps forward looks the same, which costs one extra query."""

    def __init__(self) -> None:
        self._before = clocks()

    def seconds(self, period: float) -> float:
        """Return the seconds of suspension since the last call, which was `period` seconds ago; 0 if there was none."""
        before, self._before = self._before, clocks()
        away = max(now - then for now, then in zip(self._before, before, strict=True)) - period
        return away if away > SUSPEND_THRESHOLD_S else 0.0


class _AddressListener(RecordUpdateListener):
    """Reports each IPv4 address of a node as its record arrives, before a later record can remove it from the cache."""

    def __init__(self, report: Callable[[str, ipaddress.IPv4Address], None]) -> None:
        super().__init__()
        self._report = report

    def async_update_records(self, zc: Zeroconf, now: float, records: list[RecordUpdate]) -> None:
        for update in records:
            record = update.new
            if not isinstance(record, DNSAddress) or len(record.address) != 4 or record.is_expired(now):
                continue
            if node_id := node_of_host(record.name):
                self._report(node_id, ipaddress.IPv4Address(record.address))


class _MutingZeroconf(Zeroconf):
    """A `Zeroconf` that sends only queries while `is_muted` returns true.

    Removing a service is not enough to be silent, because zeroconf delays some answers by more than a second.
    """

    def __init__(self, interfaces: list[address_choice.Interface], is_muted: Callable[[], bool]) -> None:
        self._is_muted = is_muted
        super().__init__(interfaces=address_choice.sending_interfaces(interfaces))

    def async_send(self, out: DNSOutgoing, *args: Any, **kwargs: Any) -> None:
        if out.is_query() or not self._is_muted():
            super().async_send(out, *args, **kwargs)


class ZeroconfDiscovery:
    """Implements `Discovery` with the zeroconf library: announces this node over mDNS, and lists the other nodes."""

    def __init__(self, bind: str, is_private: Callable[[], Awaitable[bool]] | None = None) -> None:
        self._address_watchers: list[Callable[[str, str], None]] = []
        self._bind = bind
        """The address of the node's API, which selects the interfaces: `::` means all, and `0.0.0.0` all with IPv4."""
        self._is_private = is_private
        """Returns whether this node is a laptop away from home. Such a node only listens, and announces nothing."""
        self._withdrawn = False
        """Whether this node is private, and so sends no record of itself."""
        self._own: NodeInfo | None = None
        self._interfaces: list[address_choice.Interface] = []
        self._interface_cache = address_choice.InterfaceCache()
        self._zeroconf: AsyncZeroconf | None = None
        self._browser: AsyncServiceBrowser | None = None
        self._info: AsyncServiceInfo | None = None
        self._entries: dict[str, float] = {}
        """The names of the announced services, each with the event loop time from which it may be queried again."""
        self._nodes: dict[str, NodeInfo] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._announcing: asyncio.Task[None] | None = None
        self._pending_queries: set[str] = set()
        self._maintaining: asyncio.Task[None] | None = None
        self._changing = asyncio.Lock()
        self._last_warning = ""
        self._duplicate_ids = DuplicateIds()

    def watch_addresses(self, callback: Callable[[str, str], None]) -> None:
        """Call `callback(node_id, ipv4_address)` for each announced address that is in one of this machine's networks."""
        self._address_watchers.append(callback)

    async def start(self, own: NodeInfo) -> None:
        """Announce this node and listen for others until `stop`. Logs a warning if multicast does not work."""
        self._own = own
        await self._refresh()
        if self._maintaining is None:
            self._maintaining = asyncio.create_task(self._maintain(), name="mdns")

    async def listen(self) -> None:
        """Listen without announcing, for programs that look for a node."""
        await self._refresh()

    async def update(self, own: NodeInfo) -> None:
        """Announce a changed description of this node."""
        self._own = own
        async with self._changing:
            await self._announce()

    def mute(self) -> None:
        """Stop answering for this node at once, because it has become private. `update` announces it again at home."""
        self._withdrawn = True

    def nodes(self) -> list[NodeInfo]:
        """Return the other nodes that are announced now, sorted by id."""
        return sorted(self._nodes.values(), key=lambda node: node.node_id)

    def query(self) -> None:
        """Ask all nodes to announce themselves again. The answers arrive within about a second."""
        if self._zeroconf is None or not self._interfaces:
            return
        self._zeroconf.zeroconf.async_send(query_all_nodes())
        for entry in self._entries.keys() - self._nodes.keys():
            self._entries[entry] = 0.0
            self._resolve(entry)

    @property
    def duplicate_ids(self) -> tuple[str, ...]:
        """`host:port` of the API of every other node that announces this node's id now; empty if none does."""
        return self._duplicate_ids.api_addresses(loop_time())

    async def stop(self) -> None:
        """Withdraw this node's announcement, and stop listening. Idempotent."""
        if self._maintaining:
            self._maintaining.cancel()
            await asyncio.wait({self._maintaining})
            self._maintaining = None
        async with self._changing:
            await self._close()

    async def _maintain(self) -> None:
        """Follow changes of the network, notice suspensions, and look for nodes with this node's id, until cancelled."""
        loop, suspension, queried_at = asyncio.get_running_loop(), SuspendDetector(), 0.0
        while True:
            await asyncio.sleep(until_next(REFRESH_INTERVAL_S))
            slept = suspension.seconds(REFRESH_INTERVAL_S)
            if slept:
                log.info("resumed from suspend", seconds=round(slept))
            await self._refresh(query_all=slept > 0)
            # Try to announce again. If the node was private only for a moment, nobody else calls `update` for that.
            if self._withdrawn and self._own:
                await self.update(self._own)
            if self._zeroconf and self._own and self._info and (slept or loop.time() >= queried_at + QUERY_INTERVAL_S):
                queried_at = loop.time()
                self._zeroconf.zeroconf.async_send(query_own_id(self._own.node_id))
                # A firewall may drop all queries for this node. If it announces itself unasked, the others can at least tell
                # the user how to connect it.
                if not self._nodes:
                    await self.update(self._own)

    async def _refresh(self, *, query_all: bool = False) -> None:
        """Open the sockets once the network is up, follow changes of the interfaces, and query the nodes that are silent.

        With `query_all`, the cached records are dropped and all nodes are queried.
        """
        async with self._changing:
            try:
                interfaces = address_choice.usable(self._bind, await self._interface_cache.read())
                if query_all and self._zeroconf:
                    self._recheck(self._zeroconf.zeroconf)
                if self._zeroconf is None:
                    await self._open(interfaces)
                elif interfaces != self._interfaces or query_all:
                    await self._follow(self._zeroconf, interfaces)
            except (OSError, RuntimeError, ValueError, Error) as error:
                reason = str(error) or type(error).__name__
                if reason != self._last_warning:  # Warn once for each reason, and not at every check.
                    self._last_warning = reason
                    log.warning("multicast unavailable", reason=reason, hint="use --join")
        for entry in list(self._entries):
            self._resolve(entry)

    async def _open(self, interfaces: list[address_choice.Interface]) -> None:
        self._require_any(interfaces)
        self._zeroconf = AsyncZeroconf(zc=_MutingZeroconf(interfaces, lambda: self._withdrawn))
        try:
            await self._zeroconf.zeroconf.async_wait_for_start()
            if not self._zeroconf.zeroconf.engine.senders:
                raise OSError("no interface supports multicast")
            self._zeroconf.zeroconf.async_add_listener(_AddressListener(self._report_address), None)
            await self._browse(self._zeroconf)
        except OSError, RuntimeError, Error:
            await self._close()
            raise
        self._interfaces = interfaces
        await self._announce()
        self._last_warning = ""
        log.info("listening for other nodes", addresses=[str(i.ip) for i in interfaces])

    async def _follow(self, zeroconf: AsyncZeroconf, interfaces: list[address_choice.Interface]) -> None:
        """Switch to the current interfaces, and query for nodes on new links."""
        before, self._interfaces = self._interfaces, interfaces
        try:
            # Update the records first, because zeroconf announces them on a new interface at once.
            await self._announce()
            await zeroconf.async_update_interfaces(address_choice.sending_interfaces(interfaces))
            self._require_any(interfaces)
            self._spawn(self._reannounce())
            await self._browse(zeroconf)
            for entry in self._entries:
                self._entries[entry] = 0.0
        except OSError, RuntimeError, ValueError, Error:
            self._interfaces = before if interfaces else interfaces  # The next check sees the change and tries again.
            raise
        self._last_warning = ""
        if interfaces != before:
            log.info("listening for other nodes", addresses=[str(i.ip) for i in interfaces])

    async def _reannounce(self) -> None:
        """Announce this node again after a delay, so that other machines drop its old addresses.

        They don't flush records that they have received less than a second before (RFC 6762 section 10.2).
        """
        await asyncio.sleep(_REANNOUNCE_DELAY_S)
        async with self._changing:
            await self._announce()

    def _require_any(self, interfaces: list[address_choice.Interface]) -> None:
        if not interfaces:
            raise OSError(f"no active interface supports multicast on {self._bind}")

    async def _browse(self, zeroconf: AsyncZeroconf) -> None:
        """Query for nodes now, and listen from then on."""
        if self._browser:
            await self._browser.async_cancel()
        # Ask for multicast responses (QM). A unicast response (QU) goes to port 5353, and if several programs share this
        # port (other nodes, avahi), only one gets it, and usually the wrong one.
        self._browser = AsyncServiceBrowser(
            zeroconf.zeroconf, SERVICE, handlers=[self._on_change], question_type=DNSQuestionType.QM
        )

    def _recheck(self, zeroconf: Zeroconf) -> None:
        """Drop cached records, which may be outdated, and query again. Nodes that don't respond are removed."""
        for entry in self._entries:
            self._entries[entry] = 0.0
            info = _info(entry)
            if info is None:
                continue
            info.load_from_cache(zeroconf)
            for name in (entry, info.server):
                zeroconf.cache.async_remove_records(zeroconf.cache.async_entries_with_name(name) if name else [])

    async def _announce(self) -> None:
        """Publish or update this node's mDNS records, or withdraw them if the node is a laptop away from home."""
        private = self._withdrawn = self._is_private is not None and await self._is_private()
        if self._zeroconf is None or self._own is None:
            return
        if private:
            self._withdraw(self._zeroconf.zeroconf)
        if private or not self._interfaces:
            return
        addresses = list(dict.fromkeys(str(i.ip) for i in self._interfaces))
        try:
            info = to_service_info(self._own, addresses)
            self._duplicate_ids.announce(self._own.port, addresses)
            if self._info is None:
                sent: Awaitable[object] = await self._zeroconf.async_register_service(info, cooperating_responders=True)
            else:
                sent = await self._zeroconf.async_update_service(info)
            self._info = info
            if self._announcing:  # zeroconf repeats announcements, and the pending one is outdated
                self._announcing.cancel()
            self._announcing = self._spawn(_wait_until_sent(sent))
        except (OSError, Error, InvalidInput, ValueError) as error:
            log.warning("mDNS announcement failed", reason=str(error) or type(error).__name__)

    def _withdraw(self, zeroconf: Zeroconf) -> None:
        """Stop announcing this node and answering queries for it.

        No mDNS goodbye is sent, because that would repeat the records to strangers.
        """
        if self._announcing:
            self._announcing.cancel()
        if self._info is not None:
            zeroconf.registry.async_remove(self._info)
            self._info = None

    async def _close(self) -> None:
        """Send a goodbye and close the sockets. Idempotent."""
        self._interface_cache.close()
        zeroconf, self._zeroconf = self._zeroconf, None
        browser, self._browser = self._browser, None
        self._info = None
        await cancel_and_wait(*self._tasks)
        self._entries.clear()
        self._nodes.clear()
        if zeroconf is None:
            return
        try:
            if browser:
                await browser.async_cancel()
            await zeroconf.async_close()
        except (OSError, Error) as error:
            log.debug("mdns did not close cleanly", reason=str(error))

    def _report_address(self, node_id: str, address: ipaddress.IPv4Address) -> None:
        if any(address in interface.address.network for interface in self._interfaces):
            for watcher in self._address_watchers:
                watcher(node_id, str(address))

    def _on_change(self, zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        if state_change is ServiceStateChange.Removed:
            self._entries.pop(name, None)
            # When a node with our id says goodbye, the other nodes think that we are gone. So announce again.
            if self._is_own(name) and self._own:
                self._spawn(self.update(self._own))
            self._forget(name)
            return
        if name not in self._entries and len(self._entries) >= _MAX_ENTRIES:
            log.debug("too many entries", ignored=name)
            silent = next((entry for entry in self._entries if entry not in self._nodes), None)
            if silent is None:
                return
            del self._entries[silent]
        self._entries.setdefault(name, 0.0)
        self._resolve(name)

    def _resolve(self, entry: str) -> None:
        """Read a service from zeroconf's cache, or query for it."""
        if self._zeroconf is None:
            return
        info = _info(entry)
        if info is None:
            log.debug("entry ignored", entry=entry)
        elif info.load_from_cache(self._zeroconf.zeroconf):
            self._update_node(info)
        elif (
            entry not in self._pending_queries
            and len(self._pending_queries) < _MAX_QUERIES
            and self._entries.get(entry, 0.0) <= loop_time()
        ):
            self._pending_queries.add(entry)
            self._spawn(self._query(self._zeroconf.zeroconf, info))

    async def _query(self, zeroconf: Zeroconf, info: AsyncServiceInfo) -> None:
        try:
            if await info.async_request(zeroconf, _QUERY_TIMEOUT_MS, DNSQuestionType.QM):
                self._update_node(info)
            else:
                self._entries[info.name] = loop_time() + _QUERY_RETRY_S
                self._forget(info.name)
        except (OSError, Error) as error:
            log.debug("entry not resolved", entry=info.name, reason=str(error))
        finally:
            self._pending_queries.discard(info.name)

    def _is_own(self, entry: str) -> bool:
        return self._own is not None and entry.lower() == entry_name(self._own.node_id)

    def _update_node(self, info: AsyncServiceInfo) -> None:
        addresses = info.parsed_scoped_addresses()
        if self._own and self._is_own(info.name):
            now = loop_time()
            self._duplicate_ids.add_seen(self._own.node_id, info.port or 0, addresses, self._interfaces, now)
            return
        address = address_choice.reachable(addresses, self._interfaces)
        node = from_txt(info.name, info.properties, info.port, address) if address else None
        if node is None:
            log.debug("entry ignored", entry=info.name)
            self._forget(info.name)
            return
        if info.name not in self._nodes:
            log.info(
                "node discovered", node=node.node_name, node_id=node.node_id, address=f"{node.address}:{node.port}"
            )
        self._nodes[info.name] = node

    def _forget(self, entry: str) -> None:
        if gone := self._nodes.pop(entry, None):
            log.info("node disappeared", node=gone.node_name, node_id=gone.node_id)

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _info(entry: str) -> AsyncServiceInfo | None:
    """Return zeroconf's object for the service with this name, or None if the name is not valid."""
    try:
        return AsyncServiceInfo(SERVICE, entry)
    except BadTypeInNameException:
        return None


async def _wait_until_sent(sent: Awaitable[object]) -> None:
    try:
        await sent
    except (OSError, Error) as error:
        log.debug("announcement failed", reason=str(error))
