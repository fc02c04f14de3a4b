"""One round: a seed chooses the machines and a series of steps. Then everything heals, and must settle."""

import asyncio
import os
import random
import tempfile
from collections.abc import Coroutine, Sequence
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
import pytest

from ariacluster.domain.errors import AriaClusterError, Conflict, NoQuorum, TaskNotFound, UnknownOutcome
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import TaskState
from ariacluster.protocol.groups import GroupCreate, SyncRequest
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node import node as node_module
from ariacluster_node.links import missing_paths
from ariacluster_node.raft import consensus, thread
from ariacluster_node.system import logind
from tests.simulations.files.origin import MODEL, Origin, link_of
from tests.simulations.files.origin import SIZES as FILE_SIZES
from tests.simulations.files.timeline import Broken, Timeline

from .checks import Checks
from .group_checks import Wish
from .loop import SleepingLoop, run_unless_asleep
from .machine import HomeNode, InlineRaftThread, Machine, current_node, watch_sleep
from .network import API_PORT, RAFT_PORT, Sockets
from .path_checks import LASTING_S, NOTICE_S

KINDS = {"s": "server", "d": "desktop", "l": "laptop"}

SIZES = (1, 2, 2, 2, 3, 3, 3, 4, 4, 5, 6, 7)

STEPS = {
    "add": 8, "pause": 3, "resume": 2, "remove": 2, "start": 6, "stop": 2, "suspend": 2, "sleep": 2, "crash": 2,
    "freeze": 1, "split": 2, "heal": 2, "wait": 4, "stop_and_crash": 1, "heal_and_crash": 1, "leave_in_turn": 0.3,
    "add_group": 2, "update": 2, "firewall": 2, "close_api": 0.3, "close_raft": 0.3, "lose_route": 1, "travel": 1,
    "outlast": 0.5, "gap": 1, "flap": 0.5,
}  # fmt: skip
"""The methods of `Round` that a seed chooses from, with their weights."""

MAX_SETTLING_S = 120

STALL_TIMEOUT_S = round(ClusterSettings().stall_timeout)
"""A download that has stood still for this long gives its slot to another, and then waits just as long."""

UNANNOUNCED_S = 8
"""Time for the others to notice that a machine sleeps, and to change the voters."""

COMPACT_ENTRIES = 40
"""So few that a node that returns often gets a snapshot."""


class Round(Timeline):
    """`script`: the machines by the first letters of their kinds, then steps with an optional machine, as in
    `sl sleep:b add:a`. By default, the seed chooses them."""

    machine_class: type[Machine] = Machine

    def __init__(self, seed: int, steps: int = 40, script: Sequence[str] = ()) -> None:
        rng = self._rng = random.Random(seed)
        self.loop = SleepingLoop(random.Random(rng.random()))
        super().__init__(seed, self.loop)
        self._kinds = script[0] if script else rng.choices(rng.choice(("s", "sdl", "sdl", "dl")), k=rng.choice(SIZES))
        self._script = script[1:] or rng.choices(list(STEPS), list(STEPS.values()), k=steps)
        self._pauses_s = (0.05,) if script[1:] else (0.03, 0.03, 0.3, 1, 4)
        self.latency = partial(random.Random(rng.random()).uniform, 0.0002, rng.choice((0.001, 0.02)))
        self.machines: dict[str, Machine] = {}
        self.long_downloads: set[str] = set()
        """These can't finish until everything has healed, so that a lost pause or lost bytes show."""
        self.origin = Origin()
        self.group_ids: set[str] = set()
        self.checks = Checks(self)
        self._victims: dict[str, Machine] = {}
        """The machines that crash at the next commit of a kind."""
        self._changed_alone: dict[str, Machine] = {}
        self._group_adders: list[Machine] = []

    def play(self) -> None:
        """Raise `Broken` with the first promise that was broken."""
        with (
            tempfile.TemporaryDirectory(dir="/dev/shm" if Path("/dev/shm").is_dir() else None) as top,
            pytest.MonkeyPatch.context() as patch,
            self._logs(),
            asyncio.Runner(loop_factory=lambda: self.loop) as runner,
        ):
            for name, kind in zip("abcdefg", self._kinds, strict=False):
                self.machines[name] = self.machine_class(self, name, KINDS[kind], Path(top).resolve() / name)
            self._simulate(patch)
            runner.run(self._play_until_broken())
        if self._broken.done():
            raise Broken(f"seed {self.seed}: {self._broken.result()}")

    def on_commit(self, what: str) -> None:
        if machine := self._victims.pop(what, None):
            self.note(f"STEP {machine.name} is about to crash")
            self.loop.call_later(self._rng.choice((0, 0.002, 0.02)), machine.crash, context=Context())

    # The steps. Each gets a machine that is up, except for `start`.

    async def add(self, machine: Machine) -> None:
        task_id = self._rng.randbytes(8).hex()
        if self._rng.random() < 0.6:
            self.long_downloads.add(task_id)
        await self._request(machine, "add", task_id)

    async def add_group(self, machine: Machine) -> None:
        await self._send(machine, self._ask_for_group(machine.running, ""))

    async def update(self, machine: Machine) -> None:
        """Change the source, and sync a group."""
        if groups := list(machine.running.wiring.replica.state.groups):
            self.origin.change(self._rng.sample(list(FILE_SIZES), 3))
            await self._send(machine, self._ask_for_group(machine.running, self._rng.choice(groups)))

    async def pause(self, machine: Machine) -> None:
        await self._change(machine, "pause", set(TaskState) - {TaskState.PAUSED, TaskState.COMPLETED})

    async def resume(self, machine: Machine) -> None:
        await self._change(machine, "resume", {TaskState.PAUSED})

    async def remove(self, machine: Machine) -> None:
        await self._change(machine, "remove", set(TaskState))

    async def start(self, machine: Machine) -> None:
        machine.start()

    async def stop(self, machine: Machine) -> None:
        await machine.stop()

    async def suspend(self, machine: Machine) -> None:
        await machine.suspend()

    async def sleep(self, machine: Machine) -> None:
        machine.sleep()

    async def freeze(self, machine: Machine) -> None:
        machine.sleep(stops_clock=False)

    async def crash(self, machine: Machine) -> None:
        machine.crash(silently=self._rng.random() < 0.5)

    async def cut(self, machine: Machine) -> None:
        machine.network = ord(machine.name)

    async def gap(self, machine: Machine) -> None:
        """Cut the machine off for a few seconds."""
        network, machine.network = machine.network, ord(machine.name)
        await asyncio.sleep(self._rng.choice((2, 7, 7, 9)))
        machine.network = network

    async def flap(self, machine: Machine) -> None:
        """Give the machine three gaps, each just after downloads have started. Those could move early."""
        for _ in range(3):
            for _ in self.machines:
                if machine.is_up:
                    await self._request(machine, "add", self._rng.randbytes(8).hex())
            await asyncio.sleep(2.5)
            await self.gap(machine)
            await asyncio.sleep(6)

    async def split(self, _: Machine) -> None:
        networks = self._rng.choice((2, 2, 3))
        for machine in self.machines.values():
            machine.network = self._rng.randrange(networks)
        self.note(f"STEP networks {[machine.network for machine in self.machines.values()]}")

    async def firewall(self, machine: Machine) -> None:
        """Turn the machine's firewall on or off."""
        machine.closed_ports = set() if machine.closed_ports else {API_PORT, RAFT_PORT}

    async def close_api(self, machine: Machine) -> None:
        machine.closed_ports = {API_PORT}

    async def close_raft(self, machine: Machine) -> None:
        machine.closed_ports = {RAFT_PORT}

    async def lose_route(self, machine: Machine) -> None:
        other = self._rng.choice(list(self.machines.values()))
        self.note(f"STEP no route between {machine.name} and {other.name}")
        machine.no_route_to.add(other)

    async def travel(self, machine: Machine) -> None:
        """Let a laptop leave home with a VPN, or come back."""
        machine.is_away = machine.kind == "laptop" and not machine.is_away

    async def outlast(self, _: Machine) -> None:
        """Change nothing until the missing paths are lasting, and judge the voters."""
        self._victims.clear()
        await asyncio.sleep(LASTING_S + NOTICE_S)
        changes = self.checks.voter_changes
        await asyncio.sleep(NOTICE_S)
        if changes != self.checks.voter_changes:
            self.fail("the voters keep changing")
        for problem in self.checks.paths.when_lasting():
            self.fail(problem)

    async def heal(self, _: object = None) -> None:
        for machine in self.machines.values():
            machine.network, machine.is_away = 0, False
            machine.closed_ports.clear()
            machine.no_route_to.clear()

    async def wait(self, _: Machine) -> None:
        await asyncio.sleep(self._rng.choice((5, 8, 20)))

    async def moment(self, _: Machine) -> None:
        """Let new downloads get their first bytes, and report them."""
        await asyncio.sleep(2.5)

    async def stop_and_crash(self, machine: Machine) -> None:
        """Let any machine crash while this one hands over its vote."""
        self._victims[self._rng.choice(("ReleaseVote", "voters"))] = self._rng.choice(list(self.machines.values()))
        await self._rng.choice((machine.stop, machine.suspend))()
        self._victims.clear()

    async def heal_and_crash(self, machine: Machine) -> None:
        """Let the machine crash during the next hand-over of tasks."""
        self._victims["ImportTask"] = machine
        await self.heal()

    async def leave_in_turn(self, last: Machine) -> None:
        await self._settle()
        for machine in self._rng.sample(list(self.machines.values()), len(self.machines)):
            if machine is not last:
                self.note(f"STEP {machine.name} leaves")
                if machine.kind != "server" and self.checks.voters != {machine.id} and self._rng.random() < 0.5:
                    machine.sleep()
                    await asyncio.sleep(UNANNOUNCED_S)
                else:
                    # The server of a cluster of two keeps its vote over a restart.
                    keeps_vote = len(self.machines) == 2 and machine.kind == "server" != last.kind
                    await (machine.suspend if keeps_vote else self._rng.choice((machine.stop, machine.suspend)))()
                    await asyncio.sleep(self._rng.choice((0.1, 1, 5)))
        await self.lead(last)

    async def lead(self, last: Machine) -> None:
        await asyncio.sleep(2)
        if not (last.node and last.node.wiring.replica.is_active_leader):
            self.fail("the last machine has no leader")

    async def _change(self, machine: Machine, action: str, states: set[TaskState]) -> None:
        if tasks := [task.id for task in machine.running.wiring.replica.state.tasks.values() if task.state in states]:
            await self._request(machine, action, self._rng.choice(tasks[-4:]))

    async def _request(self, machine: Machine, action: str, task_id: str) -> None:
        await self._send(machine, self._answer(machine.running, action, task_id))

    async def _send(self, machine: Machine, request: Coroutine[Any, Any, None]) -> None:
        """Send a request, and often take the next step before it is answered."""
        await asyncio.wait([machine.running.process.spawn(request)], timeout=self._rng.choice((0.005, 10, 10, 10)))

    async def _ask_for_group(self, node: HomeNode, group_id: str) -> None:
        """Sync this group. Without an id, add the source for the node's own folder."""
        services, versions = node.wiring.services, dict(self.origin.versions)
        woke_at = node.machine.woke_at
        if not group_id:
            self._group_adders.append(node.machine)
        self.note(f"STEP asked for commit {self.origin.commit} of the group {group_id}")
        try:
            await services.replica.sync_for_write(fall_back=True)
            if group_id:
                result = await services.groups.sync(group_id, SyncRequest(replace=True, force=True))
            else:
                request = GroupCreate(url=link_of(MODEL), replace=True, defaults=TaskCreate(force=True))
                result = await services.groups.add(request, by_owner=True)
        except AriaClusterError as error:
            self.note(f"STEP refuses the group: {error!r}")
            # Without a leader, a keeper can't yet change a group that another node has run.
            state = services.replica.state
            is_keeper = any(state.tasks[one].copy_in(node.wiring.adapters.stored_files.folder) for one in state.groups)
            is_keeper &= self._group_adders.count(node.machine) > 1 or bool(self.checks.groups.files(node.machine))
            is_overtaken = len(self._group_adders) > 1 and isinstance(error, Conflict | TaskNotFound)
            is_steady = node.machine.is_up and woke_at == node.machine.woke_at
            lacks_majority = isinstance(error, NoQuorum) and self.checks.paths.has_only_raft_to_majority(node.machine)
            if not (group_id or is_keeper or is_overtaken or lacks_majority) and is_steady:
                self.fail(f"a group was refused: {error!r}")
        else:
            self.note(f"STEP confirms the group {result.task.id}")
            self.group_ids.add(result.task.id)
            target = None if group_id else node.machine
            standalone = node.machine if result.task.id in services.replica.unsynced else None
            self.checks.groups.wishes.append(Wish(result.task.id, versions, target, standalone))

    async def _answer(self, node: HomeNode, action: str, task_id: str) -> None:
        services, requests = node.wiring.services, self.checks.requests[task_id]
        self.note(f"STEP asked to {action} {task_id}")
        place, woke_at = len(requests), node.machine.woke_at
        # The order of two requests is open if they overlap, or if another node has yet to hand the first one over.
        is_ordered = all(ok for _, ok in requests) and self._changed_alone.get(task_id, node.machine) is node.machine
        requests.append((action, False))
        if action == "remove":
            self.checks.groups.removers[task_id].add(node.machine)
        try:
            if action == "add":
                self.checks.submitted[task_id] = node.machine
                await services.submissions.submit(TaskCreate(url=f"http://origin/{task_id}"), None, task_id=task_id)
                self.checks.accepted.append(task_id)
            else:
                await services.replica.sync_for_write(fall_back=True)
                actions = services.task_actions
                await (actions.remove(task_id) if action == "remove" else actions.run_action(action, task_id))
        except AriaClusterError as error:
            self.note(f"STEP refuses to {action} {task_id}: {error!r}")
            if action == "add" and node.machine.is_up and woke_at == node.machine.woke_at:
                self.fail(f"a download was refused: {error!r}")
            if not isinstance(error, UnknownOutcome) and place == len(requests) - 1:
                requests.pop()
        else:
            self.note(f"STEP confirms to {action} {task_id}")
            if action != "add" and task_id in services.replica.unsynced:
                self._changed_alone[task_id] = node.machine
            if action == "remove" or is_ordered:
                requests[place] = action, True

    async def _play_until_broken(self) -> None:
        playing, watching = asyncio.create_task(self._play()), asyncio.create_task(self._watch())
        await asyncio.wait([playing, watching, self._broken], return_when=asyncio.FIRST_COMPLETED)
        for machine in self.machines.values():
            machine.crash()
        for task in (playing, watching):
            if not task.cancel():
                task.result()
        await asyncio.sleep(1)

    async def _play(self) -> None:
        self.note(", ".join(f"{machine.name} is a {machine.kind}" for machine in self.machines.values()))
        await self._settle()
        for step in self._script:
            name, _, chosen = step.partition(":")
            able = [one for one in self.machines.values() if one.is_up != (name == "start") and chosen in one.name]
            if able:
                machine = self._rng.choice(able)
                self.note(f"STEP {name}:{machine.name}")
                await getattr(self, name)(machine)
                await asyncio.sleep(self._rng.choice(self._pauses_s))
        await self._settle()
        may_have_stalled = self.long_downloads and self.loop.now >= STALL_TIMEOUT_S
        self.long_downloads.clear()
        await self._settle(MAX_SETTLING_S + (STALL_TIMEOUT_S if may_have_stalled else 0))

    async def _settle(self, limit_s: int = MAX_SETTLING_S) -> None:
        self.note("STEP everything heals")
        self._victims.clear()
        await self.heal()
        calm_s = 0
        for _ in range(limit_s):
            for machine in self.machines.values():
                machine.start()
            await asyncio.sleep(1)
            problem = next(self.checks.when_healed(), "")
            if (calm_s := 0 if problem else calm_s + 1) > 3:
                return
        self.fail(problem or "the cluster does not settle")

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(1)
            self.checks.every_second()

    def _simulate(self, patch: pytest.MonkeyPatch) -> None:
        self._make_repeatable(patch)
        entropy = random.Random(self._rng.random()).randbytes
        self.origin.simulate(patch, random.Random(self.seed))
        patch.setattr(os, "urandom", entropy)
        patch.setattr(random, "_urandom", entropy)
        patch.setattr(asyncio.Handle, "_run", run_unless_asleep)
        patch.setattr(pysyncobj.syncobj, "monotonicTime", lambda: self.loop.now)
        patch.setattr(consensus, "RaftThread", InlineRaftThread)
        patch.setattr(thread, "Sockets", lambda on_work, *_: Sockets(current_node(), on_work))
        patch.setattr(thread, "Disk", lambda *_: current_node().machine.log_disk)
        patch.setattr(missing_paths, "LASTING_AFTER_S", LASTING_S)
        patch.setattr(logind, "watch_sleep", watch_sleep)
        patch.setattr(node_module, "RaftConfig", partial(thread.RaftConfig, compact_entries=COMPACT_ENTRIES))
        self.loop.set_exception_handler(self._on_exception)
        patch.setattr(self.loop, "set_exception_handler", lambda _: None)  # Raft expects a loop of its own
