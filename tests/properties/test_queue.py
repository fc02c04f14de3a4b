"""The queue of pending tasks under any sequence of additions, removals and skips."""

from typing import Any

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Proposal, Submit
from ariacluster_node.state.queue import (
    AGE_MS,
    Origins,
    PendingQueue,
    QueuedTask,
    QueueKey,
    Requirements,
    move_in_queue,
    queue_position,
    requirements_of,
)
from ariacluster_node.state.state_machine import apply

LINKS = (("http://one/f",), ("http://two/f",), ("http://one/f", "http://two/f"), ("magnet:?xt=urn:btih:0",))
TAGS: tuple[dict[str, str], ...] = ({}, {"gpu": "yes"})
NOW = 10 * AGE_MS


@st.composite
def waiting(draw: st.DrawFn, min_size: int = 0) -> list[Task]:
    """Pending tasks, some not yet due."""
    kinds = st.tuples(
        st.sampled_from(LINKS),
        st.sampled_from(TAGS),
        st.sampled_from(Priority),
        st.sampled_from([0, 1, AGE_MS, 3 * AGE_MS, 3 * AGE_MS + 1]),
        st.sampled_from([0, 10**9, 10**12]),
        st.sampled_from([0, 0, 0, NOW, NOW + 1]),
    )
    tasks = []
    for seq, (urls, tags, priority, came, size, due) in enumerate(
        draw(st.lists(kinds, min_size=min_size, max_size=40))
    ):
        spec = TaskSpec(urls=urls, tags=tags, priority=priority)
        turn = queue_position(came, priority)
        task = Task(id=f"{seq * 7919 % 1000:04}", spec=spec, seq=seq, queue_position=turn, created_at=0, updated_at=0)
        tasks.append(msgspec.structs.replace(task, size=size, not_before=due))
    return tasks


def queue_of(tasks: list[Task]) -> PendingQueue:
    queue = PendingQueue()
    for task in tasks:
        queue.add(task)
    return queue


def ready(tasks: list[Task], now: int = NOW) -> list[Task]:
    return sorted((task for task in tasks if task.not_before <= now), key=lambda task: (task.queue_position, task.seq))


@given(waiting(), st.data())
def test_walk_visits_every_task_once_in_order(tasks: list[Task], data: st.DataObject) -> None:
    queue = queue_of(data.draw(st.permutations(tasks)))
    places = list(queue.walk(NOW))
    assert [place.task_id for place in places] == [task.id for task in ready(tasks)]
    assert [place.requirements for place in places] == [requirements_of(task) for task in ready(tasks)]
    assert list(queue.walk(NOW)) == places, "a walk changes nothing"


@given(waiting(), st.data())
def test_removed_tasks_leave_no_trace(tasks: list[Task], data: st.DataObject) -> None:
    """After additions, removals and walks, the queue equals one built from the remaining tasks."""
    queue, present = PendingQueue(), dict[str, Task]()
    for task in data.draw(st.permutations(tasks)):
        queue.add(task)
        present[task.id] = task
        match data.draw(st.sampled_from(["go", "go on", "walk", "change"])):
            case "go":
                queue.discard(present.pop(data.draw(st.sampled_from(sorted(present)))))
            case "walk":
                list(queue.walk(NOW - data.draw(st.integers(0, 1))))
            case "change":  # its size becomes known, or it becomes due
                known = present[data.draw(st.sampled_from(sorted(present)))]
                queue.discard(known)
                changed = msgspec.structs.replace(known, size=known.size + 10**10, not_before=0)
                queue.add(changed)
                present[changed.id] = changed
    left = list(present.values())
    assert [place.task_id for place in queue.walk(NOW)] == [task.id for task in ready(left)]
    assert {requirements: dict(group.heads) for requirements, group in queue.buckets.items()} == heads(ready(left))
    for task in left:
        queue.discard(task)
    assert (len(queue), queue.buckets, queue.next_due()) == (0, {}, None)


def heads(tasks: list[Task]) -> dict[Requirements, dict[QueueKey, tuple[str, ...]]]:
    """Return the first task of each line, by a full scan."""
    found: dict[Requirements, dict[QueueKey, tuple[str, ...]]] = {}
    seen = set()
    for place in (QueuedTask((t.queue_position, t.seq, t.id), requirements_of(t), hosts(t)) for t in tasks):
        if (place.requirements, place.origins) not in seen:
            seen.add((place.requirements, place.origins))
            found.setdefault(place.requirements, {})[place.queue_key] = place.origins
    return found


def hosts(task: Task) -> tuple[str, ...]:
    return tuple(sorted(f"{url.split('/')[2]}:80" for url in task.spec.urls if url.startswith("http")))


WORDS = ("take", "take", "take", "leave", "give up")


@given(waiting(), st.lists(st.sampled_from(WORDS), max_size=40))
@settings(max_examples=200)
def test_walk_skips_only_what_the_caller_excludes(tasks: list[Task], words: list[str]) -> None:
    """The model is a plain list from which skipped tasks are deleted."""
    walk = queue_of(tasks).walk(NOW)
    text = iter(words)
    to_come = ready(tasks)
    for place in walk:
        task = to_come.pop(0)
        assert place.task_id == task.id
        match next(text, "take"):
            case "leave":
                walk.skip_line()
                to_come = [t for t in to_come if (requirements_of(t), hosts(t)) != (place.requirements, place.origins)]
            case "give up":
                walk.skip_bucket(place.requirements)
                to_come = [t for t in to_come if requirements_of(t) != place.requirements]
    assert to_come == []


@given(st.lists(st.tuples(st.sampled_from(Priority), st.integers(-AGE_MS, 2 * AGE_MS)), min_size=1, max_size=40))
def test_no_task_starves(arrivals: list[tuple[Priority, int]]) -> None:
    """A task that arrives more than three priority steps later is always behind.

    So is a later task of equal priority, as far as the clocks agree.
    """
    state, now, latest = ClusterState(), 0, 0
    came: dict[str, tuple[Priority, int]] = {}
    for number, (priority, jump) in enumerate(arrivals):
        now = max(0, now + jump, latest - AGE_MS)  # clocks differ; a larger step back counts as a corrected clock
        latest = max(latest, now)
        task = f"t{number}"
        came[task] = (priority, latest)
        submit = Submit(task, TaskSpec(urls=("http://one/f",), priority=priority))
        apply(state, Proposal(id=task, at=now, node="a", commands=(submit,)))
    order = [place.task_id for place in state.queue.walk(now)]
    node_name_of = {task: place for place, task in enumerate(order)}
    assert node_name_of.keys() == came.keys()
    for number, (task, (priority, at)) in enumerate(came.items()):
        for later, (its_priority, its_time) in list(came.items())[number + 1 :]:
            if its_time - at > (Priority.URGENT - Priority.LOW) * AGE_MS:
                assert node_name_of[task] < node_name_of[later], "it would starve behind later tasks"
            if its_priority <= priority:
                assert node_name_of[task] < node_name_of[later]
            if its_priority > priority and its_time - at < AGE_MS:
                assert node_name_of[later] < node_name_of[task], "an urgent one overtakes"


class Counting(dict[Origins, Any]):
    """The lines of a group, with lookups recorded."""

    def __init__(self, lines: dict[Origins, Any], opened: list[Origins]) -> None:
        super().__init__(lines)
        self._opened = opened

    def __getitem__(self, origins: Origins) -> Any:
        self._opened.append(origins)
        return super().__getitem__(origins)


@given(st.integers(1, 200), st.integers(1, 20), st.integers(1, 50))
@settings(max_examples=50)
def test_walk_only_opens_the_lines_that_it_visits(lines: int, groups: int, visits: int) -> None:
    tasks = []
    for number in range(lines * 2):
        spec = TaskSpec(urls=(f"http://host{number % lines}/f",), tags={"group": str(number % groups)})
        tasks.append(Task(id=f"{number}", spec=spec, seq=number, queue_position=number, created_at=0, updated_at=0))
    queue = queue_of(tasks)
    opened: list[Origins] = []
    for group in queue.buckets.values():
        group.lines = Counting(group.lines, opened)
    walk = queue.walk(NOW)
    assert opened == [], "an unused walk only touches the groups"
    places = [place for _, place in zip(range(visits), walk, strict=False)]
    assert len(opened) == len({(place.requirements, place.origins) for place in places})
    assert len(walk._open) <= len(queue.buckets) + 2 * len(places), "no other task is stored"


@given(st.lists(st.integers(0, 4), min_size=1, max_size=8), st.data())
def test_moving_a_task_keeps_the_order_of_the_others(positions: list[int], data: st.DataObject) -> None:
    queue = sorted((position, seq) for seq, position in enumerate(positions))
    index, target = (data.draw(st.integers(0, len(queue) - 1)) for _ in range(2))
    moved = move_in_queue(queue, index, target)
    order = [seq for _, seq in queue]
    order.insert(target, order.pop(index))
    assert [seq for _, seq in sorted((moved.get(seq, position), seq) for position, seq in queue)] == order
