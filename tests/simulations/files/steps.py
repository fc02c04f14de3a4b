"""What happens in a round: the user's requests, the user's changes to the disks, and faults."""

import asyncio
import os
import random
import secrets
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from itertools import cycle, islice
from typing import Any

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member
from ariacluster.domain.task import Task, TaskState
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster_node.gateway.origin_probe import Probe
from ariacluster_node.state.commands import Undrain
from ariacluster_node.storage.interface import ORIGINALS

from .cluster import MODIFIED_NS, VALIDATOR, Cluster, Machine, Node, answered
from .disks import ARRIVAL_S, CHECK_S, USB, File, Folder, Wish, wait_for_new_ctime


def _content(label: str, size: int) -> bytes:
    return "".join(f"{label}{at}." for at in range(size)).encode()[:size]


DOWNLOADS = {
    "small": {"x": _content("s", 40)},
    "twin": {"x": _content("t", 40)},
    "large": {"x": _content("l", 300)},
    "other": {"y": _content("o", 150)},
    "album": {"album/1": _content("a", 30), "album/2": _content("b", 200), "album/cd/3": b""},
    "loose": {"x": _content("s", 40), "y": _content("m", 20)},
}
"""By link. They share names and contents."""

REQUESTS = {"add": 2, "edit": 2, "copy": 3, "move": 4, "verify": 1, "retry": 2, "cancel": 1, "remove": 1, "read": 3}
REQUESTS |= {"remove_copy": 2}
CHANGES = {"change_file": 2, "delete_file": 3, "move_file": 1, "link_file": 1, "create_file": 1, "unmount": 1}
FAULTS = {"kill": 1, "crash": 3, "reinstall": 0.5, "lose": 0.3, "expel": 0.3, "cut": 1, "lag": 1, "mute": 1}
FAULTS |= {"slow": 2, "hang": 0.2, "disk_error": 1, "damage": 1, "drain": 0.5}
WAITS = {"wait": 0.5, "rest": 2, "arrival": 3}
"""Steps, and how often they are chosen."""

MAX_TASKS = 4
"""With few tasks, many things happen to each."""


class Steps:
    """Each step returns at once. Requests run in the background, and faults end by themselves. `rng` is not the one for
    delays, so that a seed keeps most of its steps when the node changes."""

    weights: Mapping[str, float] = REQUESTS | CHANGES | FAULTS | WAITS

    def __init__(
        self, cluster: Cluster, rng: random.Random, note: Callable[[str], None], fail: Callable[[str], None]
    ) -> None:
        self._cluster, self._disks, self._rng = cluster, cluster.disks, rng
        self._max_faults, self._rule_rate = rng.choice((1, 1, 2, 3)), rng.choice((0, 0.4, 0.9))
        self._note, self._fail = note, fail
        self._focus = 0.5
        """How often a step chooses the latest task or file."""
        self._endings: dict[Callable[[], object], str] = {}
        self._requests: list[asyncio.Task[None]] = []

    async def run(self, count: int, script: Sequence[str]) -> None:
        """Run random steps, or repeat those of the `script` with random arguments."""
        # Each round leaves some kinds of steps out, so that the others meet more often (swarm testing).
        weights = {name: n for name, n in self.weights.items() if self._rng.random() < 0.7}
        names = ["add", *self._rng.choices(["add", *weights], [2, *weights.values()], k=count)]
        if not script and self._rng.random() < 0.5:  # a short story, told many times
            waits = self._rng.choices(("arrival", "rest", "event", "event"), k=4)
            script = ["add", *(one for wait in waits for one in (wait, names.pop(), names.pop()))]
        self._focus = 0.9 if script else self._focus
        for name in islice(cycle(script), count) if script else names:
            pause, patience = self._rng.choice((0, 0, 0, 0.1, 0.5, 2)), self._rng.choice((0, 0.1, 1))
            with suppress(IndexError):  # there is nothing to choose from
                if waiting := getattr(self, name)():
                    await waiting
                elif not script:
                    await self._disks.on_event.wait(0, at_least=pause)
                    await self._disks.on_event.wait(patience)
        await asyncio.gather(*self._requests)

    def heal(self) -> None:
        self._note("everything heals")
        for end in list(self._endings):
            self._end(end)
        for machine in self._cluster.machines.values():
            if machine.id not in self._cluster.truth.members:
                machine.kill()
            machine.start()

    async def undrain_all(self) -> None:
        for member in list(self._cluster.truth.members.values()):
            if member.drain_until is not None:
                await answered(node := self._node(), node.replica.change(Undrain(member.id)))

    async def verify_all(self) -> None:
        node = self._node()
        for task in list(self._cluster.truth.tasks.values()):
            if task.result:
                await answered(node, node.task_actions.run_action("verify", task.id))

    # -- requests -------------------------------------------------------------------------------------------------

    def add(self) -> None:
        if len(tasks := list(self._cluster.truth.tasks.values())) >= MAX_TASKS:
            self.remove(tasks[0])
        link, task_id = self._rng.choice(list(DOWNLOADS)), secrets.token_hex(8)
        create = TaskCreate(
            url=f"http://origin/{link}",
            options={"seed-ratio": "0"},  # the simulated aria2 decides which downloads seed, and for how long
            dir=self._rng.choice(("", "", "", "films", USB)),
            force=self._rng.random() < 0.7,
            deliver_to=self._target(),
            copies=self._copies(),
        )
        self._disks.wishes[task_id] = Wish(DOWNLOADS[link], [create.copies])
        what = f"adds {task_id}: {link} dir={create.dir} deliver_to={create.deliver_to} copies={create.copies}"
        self._ask(what, lambda node: node.submissions.submit(create, None, task_id=task_id))

    def edit(self) -> None:
        task, changes = self._task(), [{"deliver_to": self._target()}, {"copies": self._copies()}, {"dir": "films"}]
        change: dict[str, Any] = self._rng.choices(changes, (3, 3, 1))[0]
        self._disks.wishes[task.id].copies += [change["copies"]] if "copies" in change else []
        self._disks.wishes[task.id].requests["*"] += "deliver_to" in change
        self._ask(f"edits {task.id}: {change}", lambda node: node.task_actions.edit(task.id, TaskPatch(**change)))

    def copy(self) -> None:
        task = self._task()
        target = self._destination(task)
        self._ask(f"copies {task.id} to {target.name}", lambda node: node.task_actions.copy(task.id, target))

    def move(self) -> None:
        task, members = self._task(), self._cluster.truth.members.values()
        target = self._destination(task)
        source = self._rng.choice([None, *(one for one in members if task.copy_in(one.folder) and one != target)])
        self._disks.wishes[task.id].moved_to.add(self._cluster.machines[target.name].name)
        what = f"moves {task.id} from {source and source.name} to {target.name}"
        self._ask(what, lambda node: node.task_actions.move(task.id, target, source))

    async def move_twice(self) -> None:
        """Move a copy away from a slow node, ask for it there again, and move the new copy on to another keeper.

        The slow node's request to delete its copy is outdated by then. This step is only for scripts.
        """
        task = self._task()
        members = {member.folder: member for member in self._cluster.truth.members.values()}
        keepers = [members[copy.folder] for copy in task.copies if copy.is_keeper]
        first, last = keepers[0], keepers[1]
        between = self._rng.choice([member for member in members.values() if not task.copy_in(member.folder)])
        self._disks.wishes[task.id].requests["*"] += 3
        what = f"moves {task.id} from {first.name} to {between.name}"
        self._ask(what, lambda node: node.task_actions.move(task.id, between, first))
        await self.arrival()
        self._slow_down([one.node for one in self._machines() if one.node and one.id == first.id])
        await asyncio.sleep(1)
        self._ask(f"copies {task.id} to {first.name}", lambda node: node.task_actions.copy(task.id, first))
        await asyncio.sleep(0.2)
        what = f"moves {task.id} from {between.name} to {last.name}"
        self._ask(what, lambda node: node.task_actions.move(task.id, last, between))

    def remove_copy(self) -> None:
        task, members = self._task(), self._cluster.truth.members.values()
        holder = self._rng.choice([one for one in members if task.copy_in(one.folder)])
        self._note_removal(task, holder.name)
        what = f"removes the copy of {task.id} on {holder.name}"
        self._ask(what, lambda node: node.task_actions.remove_copy(task.id, holder))

    def _note_removal(self, task: Task, name: str) -> None:
        """A removal may lower the task's `copies`, and its files may then complete it in any other folder."""
        wish = self._disks.wishes[task.id]
        wish.removed_from.add(self._cluster.machines[name].folder)
        wish.copies += [1] if any(wish.copies) else []
        wish.moved_to.update(self._cluster.machines if task.state is not TaskState.COMPLETED else ())

    def verify(self) -> None:
        self._act("verify", self._task())

    def retry(self) -> None:
        self._disks.wishes[(task := self._task()).id].requests["*"] += 1
        self._act("retry", task)

    def cancel(self) -> None:
        self._act("cancel", self._task())

    def remove(self, task: Task | None = None) -> None:
        task, data = task or self._task(), self._rng.random() < 0.7
        self._ask(f"removes {task.id}, data={data}", lambda node: node.task_actions.remove(task.id, data=data))

    def read(self) -> None:
        wish = self._disks.wishes[(task := self._task()).id]
        number, expected = self._rng.choice(list(enumerate(wish.files.values(), 1)))

        async def read(node: Node) -> None:
            if not (known := node.task_actions.find(task.id)).result:
                return
            content = await node.task_files.open(known, number)
            with closing(content.file):
                data = b""
                async for block in content.read(0, content.length):
                    data += block
                    if not expected.startswith(data):
                        self._fail(f"wrong bytes were served: file {number} of {task.id}")

        for machine in self._cluster.machines.values():
            if machine.node:
                self._ask(f"reads file {number} of {task.id}", read, machine.node)

    # -- changes to the disks -------------------------------------------------------------------------------------

    def change_file(self) -> None:
        folder, path = self._file()
        file, keeps_time = self._take(folder, path), self._rng.random() < 0.5
        at = self._rng.randrange(len(file.content) or 1)
        content = file.content[:at] + b"#" + file.content[at + 1 :]
        self._note(f"the user edits {folder.name}/{path} of {file.task}, keeps_time={keeps_time}")
        self._write(folder, path, content, MODIFIED_NS if keeps_time else time.time_ns())

    def delete_file(self) -> None:
        folder, path = self._file()
        self._note(f"the user deletes {folder.name}/{path} of {self._take(folder, path).task}")
        (folder.root / path).unlink()

    def move_file(self) -> None:
        (folder, path), target = self._file(), f"mine-{secrets.token_hex(4)}"
        file = self._take(folder, path)
        self._note(f"the user moves {folder.name}/{path} of {file.task}")
        (folder.root / path).rename(folder.root / target)
        folder.files[target] = File(file.content)

        def move_back() -> None:
            with suppress(OSError):
                if folder.away is None and not (folder.root / path).exists():
                    (folder.root / target).rename(folder.root / path)
                    del folder.files[target]
                    folder.files[path] = replace(file, may_stay=True)  # its copy may have been dropped or repaired

        if self._rng.random() < 0.5:
            self._for_a_while(f"{folder.name}/{path} is missing", move_back)

    def link_file(self) -> None:
        folder, path = self._file()
        self._note(f"the user links {folder.name}/{path} of {folder.files[path].task}")
        wait_for_new_ctime(folder.root / path)
        os.link(folder.root / path, folder.root.with_name(f"link-{secrets.token_hex(4)}"))

    def create_file(self) -> None:
        folder = self._rng.choice([folder for folder in self._disks.folders if folder.away is None])
        path = self._rng.choice([name for name in ("x", "y", "album") if not (folder.root / name).exists()])
        self._note(f"the user creates {folder.name}/{path}")
        self._write(folder, path, self._rng.choice((b"", _content("u", 40))), time.time_ns())

    def unmount(self) -> None:
        folder = self._rng.choice([folder for folder in self._disks.folders if folder.away is None])
        # Nobody can miss a disk that has never had a file.
        place = self._rng.choice(("", USB)) if any(path.startswith(USB) for path in folder.files) else ""
        folder.unmount(place)

        def mount() -> None:
            if written := folder.mount():
                self._fail(f"a node has written to the mount point {folder.name}/{place}: {written}")

        self._for_a_while(f"{folder.name}/{place} is not mounted", mount)

    # -- faults ---------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        machine = self._victim().machine
        machine.kill()
        self._for_a_while(f"{machine.name} is killed", machine.start)

    def crash(self) -> None:
        """Kill a node in the middle of its next work on the disk."""
        node = self._victim()
        node.process.calls_left = self._rng.randrange(12)

        def restart() -> None:
            node.process.calls_left = None
            if not node.process.is_alive:
                self._note(f"{node.me.name} has crashed, and starts again")
                node.machine.start()

        self._for_a_while(f"{node.me.name} may crash", restart)

    def reinstall(self) -> None:
        machine = self._rng.choice([one for one in self._machines() if one.folder.away is None and not one.is_cut])
        if self._has_last_copy_of_a_document(machine):
            return
        self._note(f"{machine.name} loses its data folder")
        self._retire(machine, remove=True)
        machine.install()
        machine.start()

    def lose(self) -> None:
        if len(machines := self._machines()) > 2:
            machine = self._rng.choice(machines)
            if self._has_last_copy_of_a_document(machine):
                return
            self._note(f"{machine.name} is lost")
            machine.is_lost = True
            self._retire(machine, remove=self._rng.random() < 0.5)

    def cut(self) -> None:
        machine = self._rng.choice([machine for machine in self._machines() if not machine.is_cut])
        machine.set_cut(True)
        self._for_a_while(f"{machine.name} is cut off", lambda: machine.set_cut(False))

    def sleep(self) -> None:
        """Stop the disk and the network of a node, which later goes on with what it knew before."""
        node = self._victim()
        if node.machine.is_cut:
            return
        node.process.hangs_until = max(node.process.hangs_until, time.monotonic() + self._rng.choice((2, 20)))
        node.machine.set_cut(True)
        self._for_a_while(f"{node.me.name} sleeps", lambda: node.machine.set_cut(False))

    def lag(self) -> None:
        node = self._rng.choice([one.id for one in self._machines() if one.id != self._cluster.leader])
        self._cluster.stuck.add(node)

        def catch_up() -> None:
            self._cluster.stuck.discard(node)
            self._cluster._settle()

        self._for_a_while(f"{node} gets no log entries", catch_up)

    def mute(self) -> None:
        self._cluster.mute.add(node := self._node().me.id)
        self._for_a_while(f"{node} gets no answers to its proposals", lambda: self._cluster.mute.discard(node))

    def slow(self) -> None:
        self._slow_down(self._rng.choice(([self._victim()], [one.node for one in self._machines() if one.node])))

    def _slow_down(self, nodes: list[Node]) -> None:
        def set_slow(is_slow: bool) -> None:
            for node in nodes:
                node.process.is_slow = is_slow

        set_slow(True)
        self._for_a_while(f"slow: {[node.me.name for node in nodes]}", lambda: set_slow(False))

    def hang(self) -> None:
        """Stop a node's disk after its next request to the leader, for longer than a proof lasts."""
        (process := self._victim().process).next_hang_s = CHECK_S + 5
        self._for_a_while(f"the disk of {process.name} may hang", lambda: setattr(process, "next_hang_s", 0))

    def disk_error(self) -> None:
        (process := self._victim().process).error_rate = 0.2
        self._for_a_while(f"the disk of {process.name} has errors", lambda: setattr(process, "error_rate", 0.0))

    def expel(self) -> None:
        """Remove a running node, which joins again at its next start."""
        machine = self._victim().machine
        self._ask(f"removes {machine.name}", lambda node: node.node_removal.remove(machine.id, force=True))
        self._for_a_while(f"{machine.name} is not restarted", machine.restart)

    def drain(self) -> None:
        node_id = self._victim().me.id
        self._ask(f"drains {node_id}", lambda node: node.node_actions.drain(node_id, 0))

    def damage(self) -> None:
        self._cluster.damage = 0.3
        self._for_a_while("the network damages pieces", lambda: setattr(self._cluster, "damage", 0.0))

    # -- waits ----------------------------------------------------------------------------------------------------

    async def wait(self) -> None:
        await asyncio.sleep(ARRIVAL_S + 1)

    async def rest(self) -> None:
        """Wait until downloads and transfers have ended."""
        began, tasks = time.time(), self._cluster.truth.tasks.values()
        for _ in range(60):
            await asyncio.sleep(0.1)
            if time.time() > max(began, self._cluster.active_at) + 0.3 and not any(task.assigned_to for task in tasks):
                return

    async def event(self) -> None:
        """Wait for the next log entry, publication or proof."""
        await self._disks.on_event.wait(0)
        await self._disks.on_event.wait(1)

    async def arrival(self) -> None:
        """Wait until a file is published."""
        deadline, before = time.time() + 5, self._disks.arrivals.total()
        while self._disks.arrivals.total() == before and time.time() < deadline:
            await self._disks.on_event.wait(1)

    # -- inside ---------------------------------------------------------------------------------------------------

    def _machines(self) -> list[Machine]:
        return [machine for machine in self._cluster.machines.values() if not machine.is_lost]

    def _node(self) -> Node:
        return self._rng.choice([machine.node for machine in self._machines() if machine.node])

    def _victim(self) -> Node:
        """Choose a node; often one that is about to get or drop files."""
        copies = self._task().copies
        leaving = {one.folder if one.is_temporary else one.replaces for one in copies}
        busy = self._rng.choice((leaving, leaving, {copy.folder for copy in copies if copy.job}))
        return max((self._node() for _ in range(4)), key=lambda node: node.me.folder in busy)

    def _task(self) -> Task:
        """Choose a task; often the latest."""
        tasks = list(self._cluster.truth.tasks.values())
        return self._rng.choice(tasks if self._rng.random() > self._focus else tasks[-1:])

    def _file(self) -> tuple[Folder, str]:
        """Choose a published file; often the latest, as a program that waits for it would."""
        mounted = [folder for folder in self._disks.folders if folder.away is None]
        files = [(folder, path) for folder in mounted for path, file in folder.files.items() if file.task]
        files = [(folder, path) for folder, path in files if not path.startswith(ORIGINALS)]
        files.sort(key=lambda found: found[0].files[found[1]].arrived_at)
        return self._rng.choice(files if self._rng.random() > self._focus else files[-1:])

    def _target(self) -> str | None:
        return self._rng.choice((None, None, None, "a", "b", "c", "disk=big", "all"))

    def _copies(self) -> Any:
        return self._rng.choice((None, 1, 2, 2, 2, 3, "all")) if self._rng.random() < self._rule_rate else None

    def _destination(self, task: Task) -> Member:
        """Choose a node; often one without the files, or one that is getting them."""
        members = self._rng.choices(list(self._cluster.truth.members.values()), k=3)
        member = min(members, key=lambda member: bool((copy := task.copy_in(member.folder)) and not copy.job))
        self._disks.wishes[task.id].requests[self._cluster.machines[member.name].folder.name] += 1
        return member

    def _write(self, folder: Folder, path: str, content: bytes, modified: int) -> None:
        (folder.root / path).write_bytes(content)
        os.utime(folder.root / path, ns=(modified, modified))
        folder.files[path] = File(content)

    def _act(self, action: str, task: Task) -> None:
        self._ask(f"asks to {action} {task.id}", lambda node: node.task_actions.run_action(action, task.id))

    def _ask(self, what: str, request: Callable[[Node], Coroutine[Any, Any, object]], node: Node | None = None) -> None:
        async def ask(node: Node) -> None:
            try:
                await answered(node, request(node))
            except AriaClusterError as error:
                self._note(f"{node.me.name} refuses ({what}): {error.detail}")

        node = node or min(self._node(), self._node(), key=lambda node: node.replica.stale)
        self._note(f"the user {what} on {node.me.name}")
        self._requests.append(asyncio.create_task(ask(node)))

    def _take(self, folder: Folder, path: str) -> File:
        file = self._disks.take(folder, path)
        machines = (one for one in self._machines() if one.folder is folder)
        if any(one.is_cut or not one.node or one.node.process.error_rate for one in machines):
            self._disks.wishes[file.task].unheard_losses += 1
            self._disks.wishes[file.task].unheard_repairs += (
                self._disks.arrivals[folder.name, file.task, file.content] > 1
            )
        return file

    def _has_last_copy_of_a_document(self, machine: Machine) -> bool:
        """Return whether the rest of a majority has just been lost. A real log would not survive this machine either."""
        others = (other.documents for other in self._machines() if other is not machine)
        return bool(machine.documents.difference(*others))

    def _retire(self, machine: Machine, *, remove: bool) -> None:
        """End the machine's node for good. With `remove`, the user removes it from the cluster as soon as possible."""
        node_id = machine.id
        machine.kill()
        self._cluster.voters.remove(node_id)
        self._cluster._settle()

        async def unregister() -> None:
            while node_id in self._cluster.truth.members:
                await asyncio.sleep(self._rng.uniform(0, 5))
                with suppress(AriaClusterError, IndexError):
                    await answered(node := self._node(), node.node_removal.remove(node_id, force=True))
            # A node that joins before its predecessor counts as gone keeps a substitute name, until the user says so.
            while self._is_awaited(node_id) and not machine.is_lost:
                await asyncio.sleep(5)
                with suppress(AriaClusterError, IndexError):
                    await answered(
                        node := self._node(), node.node_removal.remove(node_id, force=True, deliver_to=machine.id)
                    )

        if remove:
            self._requests.append(asyncio.create_task(unregister()))

    def _is_awaited(self, node_id: str) -> bool:
        """Return whether no node has taken the place of this removed one, although one with a substitute for its name runs."""
        truth = self._cluster.truth
        removed, names = truth.removed_members.get(node_id), {member.name for member in truth.members.values()}
        if removed is None or removed.deliver_to is not None or removed.name in names:
            return False
        return any(name.startswith(f"{removed.name}-") for name in names)

    def _for_a_while(self, what: str, end: Callable[[], object]) -> None:
        seconds = self._rng.choice((0.3, 2, 5, 10, 20, 70))
        self._note(f"{what} for {seconds} s")
        self._endings[end] = what
        if len(self._endings) > self._max_faults:
            self._end(next(iter(self._endings)))
        asyncio.get_running_loop().call_later(seconds, self._end, end)

    def _end(self, end: Callable[[], object]) -> None:
        if end in self._endings:
            self._note(f"no more: {self._endings.pop(end)}")
            end()


def probes() -> dict[str, Probe | None]:
    """Return what the origin says about each link, so that a task may reuse the file of another."""
    single = ((link, *next(iter(files.items()))) for link, files in DOWNLOADS.items() if len(files) == 1)
    return {
        f"http://origin/{link}": Probe(size=len(data), validator=VALIDATOR, name=name) for link, name, data in single
    }
