"""mDNS with delays, failures and forged announcements."""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator, Callable, MutableMapping
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import msgspec
import pytest
from structlog.testing import capture_logs
from zeroconf import IPVersion, Zeroconf
from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

from ariacluster_node.cluster.mdns import discovery as discovery_module
from ariacluster_node.cluster.mdns import discovery as module
from ariacluster_node.cluster.mdns import records
from ariacluster_node.cluster.mdns.discovery import ZeroconfDiscovery
from ariacluster_node.cluster.mdns.records import SERVICE, entry_name, host, to_txt
from ariacluster_node.peers.node_info import NodeInfo
from tests.support.waiting import until

LOOPBACK = "127.0.0.1"


def node(port: int = 8000, **more: Any) -> NodeInfo:
    return NodeInfo(
        node_id=secrets.token_hex(8),
        node_name="Büro",
        cluster_name="lab",
        address=LOOPBACK,
        port=port,
        version="1",
        **more,
    )


@asynccontextmanager
async def announced(own: NodeInfo, bind: str = LOOPBACK) -> AsyncIterator[ZeroconfDiscovery]:
    discovery = ZeroconfDiscovery(bind)
    await discovery.start(own)
    try:
        yield discovery
    finally:
        await discovery.stop()


class Stranger(NamedTuple):
    """Announces arbitrary records, and can fall silent without a goodbye."""

    publish: Callable[..., Any]
    switch_off: Callable[[], None]

    async def __call__(self, node_id: str, txt: dict[str, bytes], **more: Any) -> None:
        await self.publish(node_id, txt, **more)


@asynccontextmanager
async def stranger() -> AsyncIterator[Stranger]:
    zeroconf = AsyncZeroconf(interfaces=[LOOPBACK], ip_version=IPVersion.V4Only)

    async def report(node_id: str, txt: dict[str, bytes], port: int = 8000, entry: str = "", ttl: int = 60) -> None:
        info = AsyncServiceInfo(
            SERVICE,
            entry or entry_name(node_id),
            port=port,
            properties=txt,
            server=host(node_id),
            parsed_addresses=[LOOPBACK],
            host_ttl=ttl,
        )
        await (await zeroconf.async_register_service(info, cooperating_responders=True, strict=False))

    def switch_off() -> None:
        # Removing the records is not enough, because zeroconf still sends the answers that it has queued.
        zeroconf.zeroconf.async_send = lambda *args, **kwargs: None

    try:
        yield Stranger(report, switch_off)
    finally:
        await zeroconf.async_close()


def hears(discovery: ZeroconfDiscovery, *ids: str) -> Callable[[], bool]:
    return lambda: set(ids) <= {received.node_id for received in discovery.nodes()}


def warnings(logs: list[MutableMapping[str, Any]]) -> list[str]:
    return [entry["event"] for entry in logs if entry["log_level"] not in ("debug", "info")]


async def test_invalid_announcements_are_ignored_and_valid_ones_kept() -> None:
    honest, liars = node(), [node() for _ in range(5)]
    with capture_logs() as logs:
        async with announced(node()) as discovery, stranger() as report:
            txts = [to_txt(liar) for liar in liars]
            await asyncio.gather(
                report(liars[0].node_id, {}),
                report(liars[1].node_id, txts[1] | {"name": b"\xff\xfe"}),
                report(liars[2].node_id, txts[2], port=0),
                report(liars[3].node_id, txts[3] | {"x" * 9: b"y" * 245}, port=1),
                report(liars[4].node_id, txts[4], entry=f"some thing else.{SERVICE}"),
            )
            await report(honest.node_id, to_txt(honest))
            await until(hears(discovery, honest.node_id))
            ours = {liar.node_id for liar in liars} | {honest.node_id}
            assert {received.node_id for received in discovery.nodes()} & ours == {honest.node_id}
    assert warnings(logs) == []


async def test_garbage_packets_are_harmless() -> None:
    async with announced(node()) as discovery:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as out:
            out.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(LOOPBACK))
            for size in (0, 1, 12, 13, 500, 1400):
                out.sendto(secrets.token_bytes(size), ("224.0.0.251", 5353))
                out.sendto(b"\0\0\x84\0\0\0\xff\xff\0\0\0\0" + secrets.token_bytes(size), ("224.0.0.251", 5353))
        other = node()
        async with announced(other):
            await until(hears(discovery, other.node_id))


async def test_killed_node_expires_and_can_return(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 0.1)
    monkeypatch.setattr(module, "_QUERY_TIMEOUT_MS", 300)
    killed = node()
    async with announced(node()) as discovery:
        silence = AsyncZeroconf(interfaces=[LOOPBACK], ip_version=IPVersion.V4Only)
        info = AsyncServiceInfo(
            SERVICE,
            entry_name(killed.node_id),
            port=killed.port,
            properties=to_txt(killed),
            server=host(killed.node_id),
            parsed_addresses=[LOOPBACK],
            host_ttl=2,
        )
        await (await silence.async_register_service(info, cooperating_responders=True))
        await until(hears(discovery, killed.node_id))
        silence.zeroconf.registry.async_remove(info)  # no goodbye
        await silence.async_close()
        await until(lambda: not hears(discovery, killed.node_id)())
        async with announced(killed):
            await until(hears(discovery, killed.node_id))


async def test_running_node_survives_record_expiry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its records expire repeatedly, but it answers queries and stays listed."""
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 0.1)
    monkeypatch.setattr("ariacluster_node.cluster.mdns.records.TTL_S", 1)
    other = node()
    wanted = 0
    real = module.ZeroconfDiscovery._query

    async def counting(self: ZeroconfDiscovery, zeroconf: Any, info: AsyncServiceInfo) -> None:
        nonlocal wanted
        wanted += info.name == entry_name(other.node_id)
        await real(self, zeroconf, info)

    monkeypatch.setattr(module.ZeroconfDiscovery, "_query", counting)
    async with announced(node()) as discovery, announced(other):
        await until(hears(discovery, other.node_id))

        def present() -> bool:
            assert hears(discovery, other.node_id)()
            return wanted >= 3

        await until(present)


async def test_duplicate_id_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    own = node(8000)
    with capture_logs() as logs:
        async with announced(own) as discovery, stranger() as report:
            twin = NodeInfo(node_id=own.node_id, node_name="copy", cluster_name="lab", address=LOOPBACK, port=9000)
            await report(own.node_id, to_txt(twin), port=9000)
            await until(lambda: discovery.duplicate_ids == ("127.0.0.1:9000",))
            assert warnings(logs) == ["another node announces this node's id"]
            assert own.node_id not in {received.node_id for received in discovery.nodes()}


async def test_update_is_not_a_duplicate_id() -> None:
    own, watcher = node(8000), node()
    with capture_logs() as logs:
        async with announced(watcher) as other, announced(own) as discovery:
            for port in range(8001, 8006):
                await discovery.update(
                    NodeInfo(node_id=own.node_id, node_name="n", cluster_name="lab", address="", port=port)
                )
            await until(lambda: any(h.port == 8005 for h in other.nodes() if h.node_id == own.node_id))
    assert warnings(logs) == []


@pytest.mark.parametrize("bind", ["203.0.113.77", "fd00::77", "nas.example"])
async def test_unavailable_multicast_warns_once(bind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 0.01)
    looks = 0
    real = ZeroconfDiscovery._refresh

    async def counting(self: ZeroconfDiscovery, *, query_all: bool = False) -> None:
        nonlocal looks
        await real(self, query_all=query_all)
        looks += 1

    monkeypatch.setattr(ZeroconfDiscovery, "_refresh", counting)
    with capture_logs() as logs:
        async with announced(node(), bind) as discovery:
            await discovery.update(node())
            await until(lambda: looks > 3)
            assert discovery.nodes() == []
    assert warnings(logs) == ["multicast unavailable"]


async def test_muted_node_answers_nobody_until_it_is_announced_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 3600)
    laptop, other = node(), node()
    async with announced(laptop) as muted, announced(other):
        muted.mute()
        async with announced(node()) as listener:
            await until(hears(listener, other.node_id))
            assert not hears(listener, laptop.node_id)()
            await muted.update(laptop)
            await until(hears(listener, laptop.node_id))


@pytest.mark.parametrize("what", ["_MutingZeroconf", "AsyncServiceBrowser"])
async def test_failed_start_is_retried(monkeypatch: pytest.MonkeyPatch, what: str) -> None:
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 0.05)
    real, failed_attempts = getattr(module, what), 0

    def later(*args: Any, **kwargs: Any) -> Any:
        nonlocal failed_attempts
        failed_attempts += 1
        if failed_attempts < 3:
            raise OSError(19, "No such device")
        return real(*args, **kwargs)

    monkeypatch.setattr(module, what, later)
    other = node()
    async with announced(node()) as discovery, announced(other):
        await until(hears(discovery, other.node_id))


async def test_stop_is_quick_idempotent_and_leaves_nothing() -> None:
    before = asyncio.all_tasks()
    discovery = ZeroconfDiscovery(LOOPBACK)
    await discovery.stop()
    await discovery.start(node())
    await discovery.stop()
    await discovery.stop()
    assert discovery.nodes() == []
    await until(lambda: asyncio.all_tasks() == before)
    own, other = node(), node()
    await discovery.start(own)  # it can be restarted
    async with announced(other):
        await until(hears(discovery, other.node_id))
    await discovery.stop()


async def test_silent_duplicate_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "_FORGET_AFTER_S", 0.2)
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 0.1)
    own = node(8000)
    async with announced(own) as discovery:
        assert discovery.duplicate_ids == ()
        async with stranger() as report:
            await report(own.node_id, to_txt(msgspec.structs.replace(own, port=9000)), port=9000)
            await until(lambda: discovery.duplicate_ids != ())
        await until(lambda: discovery.duplicate_ids == ())


async def test_goodbye_of_a_duplicate_does_not_remove_this_node() -> None:
    own, watcher = node(8000), node()
    async with announced(watcher) as other, announced(own):
        await until(hears(other, own.node_id))
        async with stranger() as report:
            await report(own.node_id, to_txt(msgspec.structs.replace(own, port=9000)), port=9000)
        await until(lambda: [h.port for h in other.nodes() if h.node_id == own.node_id] == [8000])


async def test_query_finds_a_node_whose_announcement_was_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    silent = node()
    async with announced(node()) as discovery:
        discovery.query()
        async with stranger() as report:
            with monkeypatch.context() as lost:
                lost.setattr(Zeroconf, "async_send", lambda *args, **kwargs: None)
                await report(silent.node_id, to_txt(silent))
            assert not hears(discovery, silent.node_id)()
            discovery.query()
            await until(hears(discovery, silent.node_id), timeout=3)


async def test_cache_is_discarded_after_suspend(monkeypatch: pytest.MonkeyPatch) -> None:
    """During the suspend, one node stopped and another started. This node also announces itself again."""
    monkeypatch.setattr(module, "REFRESH_INTERVAL_S", 0.1)
    monkeypatch.setattr(module, "_QUERY_TIMEOUT_MS", 500)
    slept, gone, stays, come, own = 0.0, node(), node(), node(), node()
    real = discovery_module.clocks
    monkeypatch.setattr(discovery_module, "clocks", lambda: tuple(clock + slept for clock in real()))
    with capture_logs() as logs:
        async with announced(own) as discovery, announced(stays), stranger() as leaving, stranger() as arriving:
            await leaving(gone.node_id, to_txt(gone))
            await until(hears(discovery, gone.node_id, stays.node_id))
            leaving.switch_off()
            with monkeypatch.context() as asleep:
                asleep.setattr(Zeroconf, "async_send", lambda *args, **kwargs: None)
                await arriving(come.node_id, to_txt(come))
            assert hears(discovery, gone.node_id)() and not hears(discovery, come.node_id)()
            announce, text = discovery._announce, 0

            async def sending() -> None:
                nonlocal text
                text += 1
                await announce()

            monkeypatch.setattr(discovery, "_announce", sending)
            slept = 3600.0
            await until(
                lambda: hears(discovery, stays.node_id, come.node_id)() and not hears(discovery, gone.node_id)()
            )
            assert text
    assert [entry["seconds"] for entry in logs if entry["event"].startswith("resumed from suspend")] == [
        3600,
        3600,
    ]  # both nodes of this machine, once each
