"""The steps of a year. The users type real commands, and know only what those print."""

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .home import FIRST_PATHS, LATER_PATHS, Computer, Model, Origin
from .judge import CLUSTER, UNSURE, Judge, Place, Removal, Wish

Task = dict[str, Any]

STEPS = {
    "add": 8, "add_everywhere": 1.5, "add_for_nas": 1.5, "add_files": 0.7, "update": 3, "sync": 2, "pause": 1.5,
    "resume": 1.5, "delete": 3, "forget": 0.7, "tidy": 1, "edit": 1.5, "leave": 4, "come_home": 3, "sleep": 1.5,
    "close_lids": 1.5, "wake": 4, "restart": 1, "reinstall": 0.7, "fill": 1.5, "fill_up": 0.5, "empty": 2,
    "wait": 3, "stay": 3, "rest": 1.5,
}  # fmt: skip
"""The methods of `Life` that a seed chooses from, with their weights."""

PATIENCE_S = 150
"""Time for all work to end. It includes `node_timeout`, and the pauses between attempts."""

AT_ONCE_S = 8
"""Time for a node to stop its downloads, to delete files, or to notice that its disk has filled."""

SINGLE_FILES = 12
"""More than the slots of all nodes, so that some have to wait."""

MIN_FREE_SHARDS = 10
"""The setting `min_free`, in sizes of a shard."""


class Answer(NamedTuple):
    code: int | None
    text: str


@dataclass
class FullDisk:
    since: float
    floor: int = 0
    """The free bytes that the node must leave: `min_free`, or as many as there have been."""


@dataclass
class Life:
    nas: Computer
    laptops: Sequence[Computer]
    models: Sequence[Model]
    origin: Origin
    rng: random.Random
    note: Callable[[str], None]
    fail: Callable[[str], None]
    """Gets a promise that was broken. The caller then cancels `play`."""
    _away: set[Computer] = field(default_factory=set)
    _asleep: set[Computer] = field(default_factory=set)
    _full: dict[Computer, FullDisk] = field(default_factory=dict)
    _fills: int = 0
    _homecomings: int = 0
    _absences: int = 0
    """How often a computer has left, slept or restarted."""
    _absences_at_rest: int = 0
    _paused: set[Model] = field(default_factory=set)
    _everywhere: set[Model] = field(default_factory=set)
    """The models that were ever added with `--copies all`."""
    _asked: set[Place] = field(default_factory=set)
    """The places for which or from which somebody has ever asked."""
    _unasked_traffic: dict[Place, int] = field(default_factory=dict)
    """For the models that a laptop on a trip has no reason to download: its traffic when it left."""
    _seen_groups: set[tuple[str, str]] = field(default_factory=set)
    """The names and ids of the groups that were listed at the last rest, or have been watched since."""
    _single_files: dict[str, bytes] = field(default_factory=dict)
    _watches: dict[asyncio.Task[None], Wish] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.computers = [self.nas, *self.laptops]
        self.judge = Judge(self.computers, self.models)
        self._shard_bytes = self.models[0].shard_bytes
        self._min_free = MIN_FREE_SHARDS * self._shard_bytes

    def random_steps(self, count: int) -> list[str]:
        return self.rng.choices(list(STEPS), list(STEPS.values()), k=count)

    async def play(self, steps: Iterable[str]) -> None:
        """Take steps such as `add`, `add:b` or `add:b:2`: on the NAS (a) or a laptop (b, c), for the model of this number."""
        async with asyncio.TaskGroup() as self._background:
            looking = self._background.create_task(self._look_at_disks())
            for model in self.models:
                self.origin.publish(model)
            await self._until(self._check_united, PATIENCE_S)
            await self._must(self.nas, "settings", f"min_free={self._min_free}")
            for step in steps:
                await self._take(step)
            await self.rest()
            for model in self.models:
                await self.delete(Place(self.nas, model))
            await self.rest()
            looking.cancel()

    async def _take(self, step: str) -> None:
        name, letter, number = [*step.split(":"), "", ""][:3]
        letters = dict(zip(self.computers, "abc", strict=True))
        able = [computer for computer in self._able_to(name) if letter in ("", letters[computer])]
        if not able:
            return
        # Most random steps concern the first model, so that they meet. A script means it unless it names another.
        is_first = letter or self.rng.random() < 0.5
        model = self.models[int(number or 1) - 1] if is_first else self.rng.choice(self.models)
        place = Place(self.rng.choice(able), model)
        self.note(f"STEP {name}:{letters[place.computer]}:{self.models.index(model) + 1}")
        self._absences += name in ("leave", "sleep", "close_lids", "restart", "reinstall")
        await getattr(self, name)(place)
        await asyncio.sleep(self.rng.choice((0.05, 0.3, 1, 3)))

    def _able_to(self, step: str) -> list[Computer]:
        awake = [computer for computer in self.computers if computer not in self._asleep]
        laptops = [computer for computer in awake if computer is not self.nas]
        able = {
            "add_for_nas": laptops,
            "add_files": [self.nas],
            "leave": [laptop for laptop in laptops if laptop not in self._away],
            "come_home": [laptop for laptop in laptops if laptop in self._away],
            "sleep": laptops,
            "wake": [laptop for laptop in self.laptops if laptop in self._asleep],
            "restart": [computer for computer in awake if computer not in self._full],
            "empty": list(self._full),
        }
        return able.get(step, awake)

    # -- requests ------------------------------------------------------------------------------------------------

    async def add(self, place: Place) -> None:
        await self._add(place.computer, place)

    async def add_everywhere(self, place: Place) -> None:
        self._everywhere.add(place.model)
        await self._add(place.computer, place, "--copies", "all")

    async def add_for_nas(self, place: Place) -> None:
        await self._add(place.computer, Place(self.nas, place.model), "--deliver-to", self.nas.name)

    async def add_files(self, _: Place) -> None:
        """Add single files for the NAS."""
        first = len(self._single_files)
        names = [f"file{number}" for number in range(first, first + SINGLE_FILES)]
        files = {name: name.encode() * 100 for name in names}
        links = [self.origin.publish_file(name, content) for name, content in files.items()]
        if self.nas not in self._full:
            await self._must(self.nas, "add", "--deliver-to", self.nas.name, *links)
            self._single_files |= files

    async def update(self, place: Place) -> None:
        """Make a commit at the origin, and ask for it."""
        place.model.change(self.rng.sample([*FIRST_PATHS, *LATER_PATHS], self.rng.choice((1, 3, 8))))
        self.origin.publish(place.model)
        await self.rng.choice((self.add, self.sync))(place)

    async def sync(self, place: Place) -> None:
        for group in (await self._kept_groups(place))[:1]:
            await self._watch(place.computer, place, "sync", group["id"])

    async def pause(self, place: Place) -> None:
        computer, model = place
        groups = [group for group in await self._kept_groups(place) if group["status"] != "completed"]
        if not groups:
            return
        self._paused.add(model)
        answer, side = await self._change(computer, "pause", *(group["id"] for group in groups))
        if side != computer.name:
            return
        if answer.code == 4:
            self.fail(f"a pause was refused without a leader: {place}, {answer.text}")
        if answer.code == 0:
            await asyncio.sleep(AT_ONCE_S / 4)
            traffic = self.origin.traffic(computer, model)
            await asyncio.sleep(AT_ONCE_S / 2)
            if self.origin.traffic(computer, model) > traffic and await self._side(computer) == side:
                self.fail(f"a paused download goes on: {place}")

    async def resume(self, place: Place) -> None:
        if paused := [group["id"] for group in await self._groups(place) if group["status"] == "paused"]:
            self._ask(place)
            await self._run(place.computer, "resume", *paused)

    async def delete(self, place: Place) -> None:
        """Remove the model with its data."""
        computer, model = place
        is_alone = await self._side(computer) == computer.name and computer in self._away
        groups = await (self._kept_groups if is_alone else self._groups)(place)
        if not groups:
            return
        places = [place] if is_alone else self.judge.places_of(model)
        self.judge.before_removal(places, with_data=True)
        answer, side = await self._change(computer, "rm", "--data", "--yes", *(group["id"] for group in groups))
        is_final = answer.code == 0 and (side == CLUSTER or (is_alone and model not in self._everywhere))
        self.judge.after_removal(Removal(places, side, with_data=True), is_final=is_final)
        if is_alone and computer not in self._full:
            if answer.code != 0:
                self.fail(f"a deletion was refused without a leader: {place}, {answer.text}")
            await self._until(lambda: _listed(self.judge.check_deleted(place)), AT_ONCE_S)

    async def forget(self, place: Place) -> None:
        """Remove the model without its data."""
        if groups := await self._groups(place):
            await self._remove_from_list(place.computer, [place.model], *(group["id"] for group in groups))

    async def tidy(self, place: Place) -> None:
        await self._remove_from_list(place.computer, self.models, "--status", "completed")

    async def edit(self, place: Place) -> None:
        if place.computer not in self._full:
            self.judge.edit(place, self.rng.choice(("config", "shard1")))

    # -- the computers -------------------------------------------------------------------------------------------

    async def leave(self, place: Place) -> None:
        laptop = place.computer
        await laptop.leave()
        self._away.add(laptop)
        if not self._everywhere:
            return
        running = {task["name"] for task in await self._tasks(laptop) if _runs_on(task, laptop)}
        for model in self._everywhere:
            if Place(laptop, model) not in self._asked and model.name not in running:
                self._unasked_traffic[Place(laptop, model)] = self.origin.traffic(laptop, model)

    async def come_home(self, place: Place) -> None:
        laptop = place.computer
        for model in self.models:
            traffic = self._unasked_traffic.pop(Place(laptop, model), None)
            has_fetched = traffic is not None and self.origin.traffic(laptop, model) > traffic
            if has_fetched and await self._side(laptop) == laptop.name:
                self.fail(f"--copies all has sent a laptop to the origin: {Place(laptop, model)}")
        await laptop.come_home()
        self._away.remove(laptop)
        self._homecomings += 1

    async def sleep(self, place: Place) -> None:
        await place.computer.close_lid()
        self._asleep.add(place.computer)

    async def close_lids(self, place: Place) -> None:
        """Let both laptops sleep at once, which leaves the NAS without a majority."""
        await asyncio.gather(*(self.sleep(Place(laptop, place.model)) for laptop in self._able_to("sleep")))

    async def wake(self, place: Place) -> None:
        await place.computer.wake()
        self._asleep.remove(place.computer)

    async def restart(self, place: Place) -> None:
        await place.computer.restart()
        await self._until(lambda: self._check_answers(place.computer), PATIENCE_S)

    async def reinstall(self, place: Place) -> None:
        """Reinstall a computer at home, once it has handed over what only it knows. Downloads may be running."""
        await self._heal()
        await self._until(self._check_united, PATIENCE_S)
        self.judge.on_reinstall(place.computer)
        other = next(other for other in self.computers if other is not place.computer)
        await place.computer.reinstall(join=other)

        async def remove_old_entry() -> list[str]:
            if (await self._cluster(other)).get("members", 0) <= len(self.computers):
                return [f"the reinstalled {place.computer.name} doesn't join"]
            answer = await self._run(other, "node", "rm", place.computer.name, "--yes")
            return [f"the old node can't be removed: {answer.text}"] if answer.code else []

        await self._until(remove_old_entry, PATIENCE_S)
        await self._until(self._check_united, PATIENCE_S)

    async def fill(self, place: Place) -> None:
        """Leave room for a part of a model, or for a little more than one."""
        self._fill(place.computer, self._min_free + self.rng.choice((0, 2, 4, 9)) * self._shard_bytes)

    async def fill_up(self, place: Place) -> None:
        self._fill(place.computer, 0)

    async def empty(self, place: Place) -> None:
        place.computer.empty_disk()
        await asyncio.sleep(AT_ONCE_S / 2)  # The other nodes have yet to hear of it.
        del self._full[place.computer]

    # -- time passes ---------------------------------------------------------------------------------------------

    async def wait(self, _: Place) -> None:
        await asyncio.sleep(self.rng.choice((5, 8, 20)))

    async def stay(self, _: Place) -> None:
        """Leave everything as it is, until each computer has done what it can do without the others."""
        await self._until(lambda: _listed(self._check_own_work()), PATIENCE_S)

    async def rest(self, _: Place | None = None) -> None:
        """Bring everybody home, make room, resume all downloads, and wait until all work has ended."""
        self.note("STEP everything heals")
        await self._heal()
        await self._until(self._check_united, PATIENCE_S)
        await asyncio.sleep(1)  # The leader gives `--copies all` its keepers.
        tasks = await self._tasks(self.nas)
        keepers = self._keepers(tasks)
        # A group from a trip also meets the files of a twin that was removed meanwhile.
        refused = self._keepers([task for task in tasks if _meets_other_download(task)])
        for place in dict.fromkeys(keepers):
            if keepers.count(place) > 1 or (place in refused and self._has_twins(place.model)):
                await self._join_groups(place)
        await self._until(self._check_at_rest, PATIENCE_S)
        self._paused.clear()
        self._absences_at_rest = self._absences
        tasks = await self._tasks(self.nas)
        self._seen_groups = {(task["name"], task["id"]) for task in tasks}
        self.judge.on_rest(self._keepers(tasks))

    # -- parts of steps ------------------------------------------------------------------------------------------

    async def _join_groups(self, place: Place) -> None:
        """Do as the errors advise where two groups have met: remove all but one, and add the model again."""
        if others := [group["id"] for group in await self._groups(place)][1:]:
            await self._remove_from_list(place.computer, [place.model], *others)
        await self.add(place)
        if len(await self._kept_groups(place)) > 1:
            self.fail(f"one folder has two groups: {place}")

    async def _add(self, computer: Computer, target: Place, *options: str) -> None:
        await self._watch(computer, target, "add", *self.origin.link_of(target.model), *options)

    async def _watch(self, computer: Computer, target: Place, *command: str) -> None:
        """Start a command with `--watch`, and return when it has printed its download. It goes on in the background."""
        side = await self._side(computer)
        reaches_target = computer not in self._away and side == CLUSTER
        needs_nobody = computer is target.computer or reaches_target
        if "sync" in command and target.model in self._everywhere:
            needs_nobody = False  # The computer may keep the model only because of `--copies all`.
        wish = Wish(target, computer, target.model.versions, needs_nobody, side)
        self._ask(Place(computer, target.model))
        self._ask(target)
        self.judge.on_request(wish)
        accepted = asyncio.Event()
        watch = self._background.create_task(self._follow(computer, wish, command, accepted))
        self._watches[watch] = wish
        watch.add_done_callback(self._watches.pop)
        waiting = asyncio.create_task(accepted.wait())
        try:
            await asyncio.wait([watch, waiting], return_when=asyncio.FIRST_COMPLETED)
        finally:
            waiting.cancel()
        if accepted.is_set():
            self.judge.on_accepted(wish, await self._side(computer))

    async def _follow(self, computer: Computer, wish: Wish, command: Sequence[str], accepted: asyncio.Event) -> None:
        lines, fills, was_full = [], self._fills, bool(self._full)
        absences, homecomings = self._absences_at_rest, self._homecomings

        def on_line(line: str) -> None:
            lines.append(line)
            if '"aria2_gid"' in line:
                accepted.set()
                [record] = _records(line)
                self._seen_groups.add((wish.place.model.name, record.get("task", record)["id"]))

        code = await computer.run([*command, "--replace", "--watch", "-o", "ndjson"], on_line)
        told = _summary(lines[-1]) if lines else ""
        self.note(f"STEP {computer.name}: `{' '.join(command)} --watch` exits with {code}: {told}")
        if code == 0:
            self._report(self.judge.check_success(wish))
        lacks_space = was_full or self._fills > fills
        if code == 0 and "--copies" in command and not lacks_space and self._absences == absences:
            self._report(self.judge.check_everywhere(wish))
        is_for_other = computer is not wish.place.computer
        may_fail = lacks_space or wish.is_in_doubt or (is_for_other and not accepted.is_set())
        # Without a leader, a model that others have, too, is not updated.
        may_fail |= wish.side != CLUSTER and not accepted.is_set() and "standalone.shared_folder" in "".join(lines)
        # A request is refused if it would bring two groups into one folder, and a group fails if they meet after a trip.
        has_twin = self._has_twins(wish.place.model)
        # A refusal concerns only the twins that the cluster has at that moment, and not one that a laptop brings home later.
        has_laptop_returned = self._homecomings > homecomings
        may_fail |= has_twin and (wish.side != CLUSTER or has_laptop_returned or " is failed " not in told)
        if code and not may_fail:
            self.fail(f"--watch has failed for no reason: {wish.place}, exit code {code}, {told}")

    def _has_twins(self, model: Model) -> bool:
        """Return whether the model has had more than one group since the last rest."""
        return sum(name == model.name for name, _ in self._seen_groups) > 1

    def _ask(self, place: Place) -> None:
        self._asked.add(place)
        self._unasked_traffic.pop(place, None)

    async def _remove_from_list(self, computer: Computer, models: Sequence[Model], *selection: str) -> None:
        places = [place for model in models for place in self.judge.places_of(model)]
        self.judge.before_removal(places, with_data=False)
        _, side = await self._change(computer, "rm", "--yes", *selection)
        self.judge.after_removal(Removal(places, side, with_data=False), is_final=False)

    def _fill(self, computer: Computer, free_bytes: int) -> None:
        computer.fill_disk(free_bytes)
        self._full[computer] = FullDisk(asyncio.get_running_loop().time())
        self._fills += 1

    async def _heal(self) -> None:
        for step in ("empty", "wake", "come_home"):
            for computer in self._able_to(step):
                await getattr(self, step)(Place(computer, self.models[0]))

    # -- checks --------------------------------------------------------------------------------------------------

    async def _look_at_disks(self) -> None:
        while True:
            await asyncio.sleep(1)
            self._report(self.judge.check_always())
            self._report(self._check_min_free())

    def _check_min_free(self) -> Iterator[str]:
        for computer, disk in self._full.items():
            if asyncio.get_running_loop().time() < disk.since + AT_ONCE_S:
                continue
            free = computer.free_bytes()
            # Manifests and the log may take a little of the reserve.
            if free < disk.floor - self._shard_bytes // 2:
                yield f"min_free is broken: {computer.name} has {free} bytes free instead of {disk.floor}"
            disk.floor = min(self._min_free, max(disk.floor, free))

    def _check_own_work(self) -> Iterator[str]:
        able = set(self.computers) - self._asleep - self._full.keys()
        for wish in self.judge.owed:
            is_due = wish.needs_nobody and wish.place.computer in able and wish.place.model not in self._paused
            if is_due and (lacking := self.judge.lacking(wish.place, wish.versions)):
                yield f"a computer doesn't finish its own folder: {wish.place} lacks {lacking}"
        if self.nas in able:
            yield from self._check_single_files()

    def _check_single_files(self) -> Iterator[str]:
        for name, content in self._single_files.items():
            file = self.nas.downloads / name
            if not file.exists() or file.read_bytes() != content:
                yield f"the NAS doesn't fetch its file: {name}"

    async def _check_answers(self, computer: Computer) -> list[str]:
        return [] if await self._side(computer) else [f"{computer.name} neither has a leader nor works alone"]

    async def _check_united(self) -> list[str]:
        for computer in self.computers:
            cluster = await self._cluster(computer)
            is_complete = cluster and cluster["members"] == cluster["voters"] == len(self.computers)
            if not is_complete or _side_of(cluster, computer) != CLUSTER or cluster["unsynced_tasks"]:
                return [f"{computer.name} is not back in the cluster: {cluster}"]
        return []

    async def _check_at_rest(self) -> list[str]:
        if problems := await self._check_united():
            return problems
        for computer in self.computers:
            tasks = await self._tasks(computer)
            if paused := [task["id"] for task in tasks if task["status"] == "paused"]:
                await self._run(computer, "resume", *paused)
            if stuck := [task for task in tasks if task["status"] != "completed" or task["transfers"]]:
                return [f"a download is stuck: {_describe(stuck[0])}"]
        problems = [*self.judge.check_at_rest(self._keepers(tasks)), *self._check_single_files()]
        return problems + [f"--watch never ends: {wish.place}" for wish in self._watches.values()]

    async def _until(self, check: Callable[[], Awaitable[list[str]]], seconds: float) -> None:
        """Repeat the check until it finds nothing. A problem that lasts for this long breaks a promise."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        while problems := await check():
            if loop.time() > began + seconds:
                break
            await asyncio.sleep(1 + (loop.time() - began) / 10)
        self._report(problems)

    def _report(self, problems: Iterable[str]) -> None:
        for problem in problems:
            self.fail(problem)

    # -- commands ------------------------------------------------------------------------------------------------

    async def _run(self, computer: Computer, *command: str) -> Answer:
        lines: list[str] = []
        answer = Answer(await computer.run([*command, "-o", "ndjson"], lines.append), "\n".join(lines))
        if command[0] not in ("status", "ls"):
            told = "; ".join(map(_summary, lines))
            self.note(f"STEP {computer.name}: `{' '.join(command)}` exits with {answer.code}: {told}")
        return answer

    async def _must(self, computer: Computer, *command: str) -> None:
        if (answer := await self._run(computer, *command)).code != 0:
            self.fail(f"a command was refused: {command[0]} on {computer.name}, {answer.text}")

    async def _change(self, computer: Computer, *command: str) -> tuple[Answer, str]:
        """Run a command, and also return its side."""
        side = await self._side(computer)
        answer = await self._run(computer, *command)
        return answer, side if side == await self._side(computer) else UNSURE

    async def _cluster(self, computer: Computer) -> dict[str, Any]:
        statuses = _records((await self._run(computer, "status")).text)
        return next((status["cluster"] for status in statuses if "cluster" in status), {})

    async def _side(self, computer: Computer) -> str:
        return _side_of(await self._cluster(computer), computer)

    async def _tasks(self, computer: Computer) -> list[Task]:
        answer = await self._run(computer, "ls", "--all")
        if answer.code != 0:
            self.fail(f"a command was refused: ls on {computer.name}, {answer.text}")
        return [record for record in _records(answer.text) if "aria2_gid" in record]

    async def _groups(self, place: Place) -> list[Task]:
        """Return the groups of the model that the computer lists."""
        return [task for task in await self._tasks(place.computer) if task["name"] == place.model.name]

    async def _kept_groups(self, place: Place) -> list[Task]:
        return [group for group in await self._groups(place) if place in self._keepers([group])]

    def _keepers(self, tasks: Iterable[Task]) -> list[Place]:
        computers = {computer.name: computer for computer in self.computers}
        models = {model.name: model for model in self.models}
        groups = [task for task in tasks if task.get("group")]
        return [
            Place(computers[keeper["name"]], models[group["name"]])
            for group in groups
            for keeper in group["group"]["keepers"]
        ]


def _meets_other_download(task: Task) -> bool:
    return "another commit" in task["reason"] or "belongs to the download" in task["reason"]


async def _listed(problems: Iterable[str]) -> list[str]:
    return list(problems)


def _records(text: str) -> list[Any]:
    return [json.loads(line) for line in text.splitlines() if line.startswith("{")]


def _side_of(cluster: dict[str, Any], computer: Computer) -> str:
    if cluster.get("standalone"):
        return computer.name
    return CLUSTER if cluster.get("leader") and cluster["has_quorum"] else UNSURE


def _runs_on(task: Task, computer: Computer) -> bool:
    return task["node_name"] == computer.name and task["status"] in ("queued", "downloading")


def _describe(task: Task) -> str:
    transfers = [(transfer["node"]["name"], transfer["reason"]) for transfer in task["transfers"]]
    return f"{task['name']} ({task['id']}) is {task['status']} on {task['node_name']}: {task['reason']} {transfers}"


def _summary(line: str) -> str:
    """Shorten a line of output that shows a task."""
    [record] = _records(line) or [{}]
    return _describe(record) if "aria2_gid" in record else line[:300]
