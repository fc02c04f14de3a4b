"""A run is a series of rounds: work under faults, wait until the cluster is at rest, judge it, and measure its processes."""

import asyncio
import json
import random
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from tests.lab.downloads import staging_leftovers
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support.waiting import until

from . import faults, judge, usage
from .cluster import Cluster
from .user import User

ROUND_S = 40.0
DOWNLOADS_PER_ROUND = 40

MIN_ROUNDS = 12
"""In a shorter run, the warm-up looks like a leak."""

IDLE_AFTER_S = 35.0
"""Time after which nodes have closed their unused connections."""

KEPT_DOWNLOADS = 40
"""A round deletes older downloads at random until this many are left. That bounds the list and the disks."""

PATIENCE_S = 180.0
"""Time for everything to end after the faults. Retries back off, and the machine may be busy."""


async def soak(folder: Path, seconds: float, seed: int, report: Callable[[str], None]) -> list[str]:
    """Run rounds for about this long, or until one goes wrong. Return the problems. Logs and disks stay in `folder`."""
    async with Lab(hosts=5, folder=folder) as lab:
        cluster = Cluster(lab)
        run = Run(cluster, User(cluster, await lab.origin()), random.Random(seed), report)
        try:
            await run.play(seconds)
        except* AssertionError as errors:
            run.problems += _messages(errors)
        await run.read_logs()
        return run.problems + run.logged_errors


class Run:
    def __init__(self, cluster: Cluster, user: User, choice: random.Random, report: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._user = user
        self._choice = choice
        self._report = report
        self._round = 0
        self._faults = 0
        self._log_offsets = dict.fromkeys(cluster.hosts, 0)
        self._samples: list[dict[str, usage.Sample]] = []
        self.problems: list[str] = []
        self.logged_errors: list[str] = []

    async def play(self, seconds: float) -> None:
        await self._start()
        if seconds >= MIN_ROUNDS * ROUND_S:
            await asyncio.sleep(IDLE_AFTER_S)
        self._record("before the work")
        end = time.monotonic() + seconds
        while time.monotonic() < end and not self.problems:
            await self._play_round(min(seconds, ROUND_S))
        if self.problems:
            return
        async with asyncio.timeout(PATIENCE_S):
            for download in list(self._user.downloads):
                await self._user.delete(download)
        await self._settle(self._inspect, PATIENCE_S)
        if self._round < MIN_ROUNDS:
            self._report(f"leaks were not judged: that takes {MIN_ROUNDS} rounds")
        else:
            await self._judge_usage()

    async def read_logs(self) -> set[str]:
        """Check the new lines of the logs. Return the hosts that have worked standalone according to them."""
        standalone = set()
        for host, offset in self._log_offsets.items():
            text = (await host.log_text())[offset:]
            self._log_offsets[host] += len(text)
            if errors := judge.check_log(host.name, text):
                self._report(f"{host.name} has logged an error; the run goes on, but will fail")
                self.logged_errors += errors
            if "working without a leader" in text:
                standalone.add(host.name)
        return standalone

    async def _start(self) -> None:
        hosts = self._cluster.hosts
        await asyncio.gather(*map(self._cluster.start, hosts))
        await self._cluster.lab.one_cluster(timeout=PATIENCE_S, members=len(hosts))
        status, _ = await hosts[1].call("GET", "/tasks", of=hosts[0])
        assert status == 401, "the cluster is not locked"
        await self._cluster.log_in()
        self._report("five locked nodes are up; processes are shown as megabytes/descriptors/threads")
        await self._make_leader(self._cluster.survivors[0])

    async def _play_round(self, seconds: float) -> None:
        self._round += 1
        # One survivor leads again and again, so that a leader's leaks add up. In between, the leader may be killed.
        await self._make_leader((self._cluster.survivors if self._round % 2 else self._cluster.mortals)[0])
        old = {download.id for download in self._user.downloads}
        deadline = time.monotonic() + seconds + PATIENCE_S
        try:
            async with asyncio.timeout(seconds + PATIENCE_S), asyncio.TaskGroup() as group:
                await self._user.watch(during=group.create_task(self._work(seconds)))
        except TimeoutError:
            self.problems.append(f"the work of round {self._round} has not ended")
        standalone = await self.read_logs()
        for download in self._user.downloads:
            if download.id not in old:
                download.excused |= standalone
        await self._settle(self._inspect, 0 if self.problems else deadline - time.monotonic())
        self._record(f"round {self._round}: {self._user.completed} completed, {self._faults} faults")

    async def _make_leader(self, host: Host) -> None:
        async def leads() -> bool:
            await self._cluster.request("POST", "/cluster/transfer", {"node": host.name}, ignore=[409])  # no vote yet
            leader = (await self._cluster.request("GET", "/status"))["cluster"]["leader"]
            return bool(leader and leader["name"] == host.name)

        async with asyncio.timeout(PATIENCE_S):
            await until(leads, timeout=PATIENCE_S)

    async def _work(self, seconds: float) -> None:
        user, choice = self._user, self._choice
        numbers = range((self._round - 1) * DOWNLOADS_PER_ROUND, self._round * DOWNLOADS_PER_ROUND)
        # Each job has a generator of its own, so that the seed decides, and not the order in which they run.
        jobs = [partial(user.download, number, random.Random(choice.random())) for number in numbers]
        old = sorted(user.downloads, key=lambda download: download.name)
        jobs += [partial(user.delete, download) for download in choice.sample(old, len(old))[KEPT_DOWNLOADS:]]

        async def run_after(delay: float, job: Callable[[], Awaitable[None]]) -> None:
            await asyncio.sleep(delay)
            try:
                await job()
            except AssertionError as error:
                self.problems.append(str(error))

        async with asyncio.TaskGroup() as group:
            for job in jobs:
                group.create_task(run_after(choice.uniform(0, seconds), job))
            self._faults += await faults.inject(self._cluster, choice, seconds)

    async def _settle(self, check: Callable[[], Awaitable[list[str]]], seconds: float) -> None:
        """Repeat the check until it finds nothing. Record the problems that last for this long."""
        deadline = time.monotonic() + seconds
        while (problems := await check()) and time.monotonic() < deadline:
            self._cluster.log(f"waiting, because {problems[0]}")
            await asyncio.sleep(1)
        self.problems += problems

    async def _inspect(self) -> list[str]:
        """Judge the disks against the list of every node."""
        lab, hosts = self._cluster.lab, self._cluster.hosts
        await lab.alive(hosts, timeout=PATIENCE_S)
        await lab.one_cluster(timeout=PATIENCE_S)
        async with asyncio.timeout(PATIENCE_S):
            lists = {host.name: await self._cluster.tasks(fresh=True, via=host) for host in hosts}

        def compare() -> list[str]:
            (lab.folder / "tasks.json").write_text(json.dumps(lists))
            disks = {host.name: judge.read_disk(host.downloads) for host in hosts}
            problems = {
                text for tasks in lists.values() for text in judge.check_at_rest(self._user.downloads, tasks, disks)
            }
            return sorted(problems) + [f"{path} is left" for path in staging_leftovers(hosts)]

        return await asyncio.to_thread(compare)

    def _measure(self) -> dict[str, usage.Sample]:
        busy, other = self._cluster.survivors
        samples = {}
        for host, name in ((busy, "node"), (busy, "aria2c"), (other, "node")):
            process = usage.processes(host).get(name)
            assert process, f"{host.name} has no {name}"
            samples[f"{host.name} {name}"] = usage.measure(process)
        return samples

    def _record(self, title: str) -> None:
        self._samples.append(self._measure())
        self._report(f"{title}; " + ", ".join(f"{name} {sample}" for name, sample in self._samples[-1].items()))

    async def _judge_usage(self) -> None:
        first = self._samples[0]

        async def check_released() -> list[str]:
            return [
                text for name, last in self._measure().items() for text in usage.check_released(name, first[name], last)
            ]

        await self._make_leader(self._cluster.survivors[0])
        await self._settle(check_released, PATIENCE_S)
        for name in first:
            samples = [of_round[name] for of_round in self._samples]
            self.problems += usage.check_flat(name, samples)
            trends = {quantity: usage.trend(samples, quantity) for quantity in usage.ALLOWED_GROWTH}
            self._report(
                f"{name}: " + ", ".join(f"{old:.0f} → {new:.0f} {unit}" for unit, (old, new) in trends.items())
            )
        self._record("idle again")


def _messages(error: BaseException) -> list[str]:
    if isinstance(error, BaseExceptionGroup):
        return [message for inner in error.exceptions for message in _messages(inner)]
    return [str(error)]
