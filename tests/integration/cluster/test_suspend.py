"""Suspends that systemd-logind announces."""

import asyncio
from pathlib import Path

import psutil
import pytest

from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.system.logind import watch_sleep
from tests.support.nodes import Node
from tests.support.servers import logind as stand_in
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, stand_in.needed]


async def test_only_logind_announces_a_suspend(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[tuple[str, bool]] = []

    async def before_sleep() -> None:
        seen.append(("sleep", logind.is_locked))

    def after_sleep() -> None:
        seen.append(("wake", logind.is_locked))

    await watch_sleep(before_sleep, after_sleep)  # there is no bus
    async with stand_in.system_bus(tmp_path) as logind:
        monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", logind.address)
        await watch_sleep(before_sleep, after_sleep)  # there is no logind
        await logind.start()
        async with background_tasks(watch_sleep(before_sleep, after_sleep)):
            await logind.grant_lock()
            await logind.announce(sleeps=True, to=logind.client)
            await logind.announce(sleeps=False)
            # A suspend that fails ends before the node has done anything.
            await logind.announce(sleeps=True)
            await logind.announce(sleeps=False)
            await logind.grant_lock()
            with pytest.raises(TimeoutError):
                await until(lambda: len(seen) > 2, "a second suspend", timeout=0.2)
            assert seen == [("sleep", True), ("wake", False)]
        await until(lambda: not logind.is_locked, "the lock ends with the node")


async def test_slow_answer_of_logind_is_not_the_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster.host.linux.logind.CALL_TIMEOUT_S", 0.3)
    monkeypatch.setattr("ariacluster_node.system.logind.RETRY_DELAY_S", 0.0)
    async with stand_in.system_bus(tmp_path) as logind:
        monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", logind.address)
        await logind.start()
        async with background_tasks(watch_sleep(asyncio.Event().wait, lambda: None)):
            await logind.ignore_request()
            await logind.grant_lock()


async def test_node_hands_over_its_vote_before_a_suspend_and_gets_it_back(tmp_path: Path) -> None:
    desktop, laptop = (Node(name, tmp_path, "suspend") for name in ("desktop", "laptop"))

    async def nodes() -> dict[str, tuple[str, str]]:
        return {one["name"]: (one["role"], one["offline_reason"]) for one in (await laptop.get("/nodes"))[1]}

    async def desktop_votes() -> bool:
        return await nodes() == {"desktop": ("leader", ""), "laptop": ("learner", "")}

    async with stand_in.system_bus(tmp_path) as logind:
        await logind.start()
        await desktop.start("--no-mdns", "--machine", "desktop", env={"DBUS_SYSTEM_BUS_ADDRESS": logind.address})
        await laptop.start("--no-mdns", "--machine", "laptop", "--join", desktop.address)
        try:
            await logind.grant_lock()
            await asyncio.gather(desktop.ready(), laptop.ready())
            await until(desktop_votes, "the desktop has the vote")
            async with desktop.keep_busy():  # aria2c must not inherit the lock
                await logind.announce(sleeps=True)
                await until(lambda: not logind.is_locked, "the desktop may sleep", timeout=5)
                psutil.Process(desktop.process.pid).suspend()
                try:
                    assert (await laptop.call("PATCH", "/settings", {"max_attempts": 7}))[0] == 200
                    assert await nodes() == {"desktop": ("learner", "asleep"), "laptop": ("leader", "")}
                finally:
                    psutil.Process(desktop.process.pid).resume()
                await logind.announce(sleeps=False)
                await logind.grant_lock()
                await until(desktop_votes, "the desktop has the vote again")
        finally:
            await asyncio.gather(desktop.stop(), laptop.stop())
