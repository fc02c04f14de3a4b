"""The queue of pending tasks: groups by requirements, lines by origins, and one walk through all of them."""

import pytest

from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster_node.state.queue import (
    AGE_MS,
    MAX_DUE_PER_WALK,
    PendingQueue,
    QueuedTask,
    Requirements,
    queue_position,
    requirements_of,
    room_for,
)


def task(
    seq: int,
    priority: Priority = Priority.NORMAL,
    not_before: int = 0,
    tags: dict[str, str] | None = None,
    urls: tuple[str, ...] = ("http://one/f",),
    came: int = 0,
    size: int = 0,
    data_node: str | None = None,
) -> Task:
    spec = TaskSpec(urls=urls, priority=priority, tags=tags or {})
    return Task(
        id=f"t{seq}",
        spec=spec,
        seq=seq,
        queue_position=queue_position(came, priority),
        size=size,
        data_node=data_node,
        not_before=not_before,
        created_at=came,
        updated_at=came,
    )


def queue_of(*tasks: Task) -> PendingQueue:
    queue = PendingQueue()
    for one in tasks:
        queue.add(one)
    return queue


def met(queue: PendingQueue, now: int = 0) -> list[str]:
    return [place.task_id for place in queue.walk(now)]


def lines(queue: PendingQueue) -> dict[Requirements, dict[tuple[str, ...], list[str]]]:
    return {
        requirements: {origins: [task_id for *_, task_id in line] for origins, line in group.lines.items()}
        for requirements, group in queue.buckets.items()
    }


URGENT, LOW = Priority.URGENT, Priority.LOW
TWO = ("http://two/f",)
GPU = {"gpu": "yes"}


def test_simultaneous_tasks_sort_by_priority_then_arrival() -> None:
    queue = queue_of(task(3), task(1), task(4, URGENT), task(2, LOW), task(5, URGENT))
    assert met(queue) == ["t4", "t5", "t1", "t3", "t2"]


def test_priority_step_equals_a_fixed_waiting_time() -> None:
    """The lower priority goes first only if the other task arrived at least that much later."""
    assert AGE_MS == 30 * 60 * 1000
    for steps, less in ((1, Priority.HIGH), (2, Priority.NORMAL), (3, LOW)):
        waits = task(1, less, came=7)
        assert met(queue_of(waits, task(2, URGENT, came=7 + steps * AGE_MS - 1))) == ["t2", "t1"]
        assert met(queue_of(waits, task(2, URGENT, came=7 + steps * AGE_MS))) == ["t1", "t2"]


def test_tasks_are_grouped_by_requirements() -> None:
    gpu = task(2, tags={"gpu": "yes", "disk": "ssd"})
    same = task(3, tags={"disk": "ssd", "gpu": "yes"})
    assert requirements_of(gpu) == requirements_of(same)
    queue = queue_of(task(1), gpu, same)
    one = ("one:80",)
    assert lines(queue) == {requirements_of(task(1)): {one: ["t1"]}, requirements_of(gpu): {one: ["t2", "t3"]}}


def test_different_disk_needs_give_different_groups() -> None:
    """A task needs no space on the node that has its data, so it must not be skipped with other tasks of its size."""
    sizes = {size: task(1, size=size) for size in (0, 1, 10**9, 2 * 10**9)}
    assert len({requirements_of(one) for one in sizes.values()}) == 4
    there = task(2, size=10**9, data_node="a")
    assert requirements_of(there).home == "a"
    assert requirements_of(there) != requirements_of(sizes[10**9])
    assert requirements_of(task(2, data_node="a")) == requirements_of(sizes[0]), "of unknown size it goes anywhere"


def test_size_class_is_a_tight_upper_bound() -> None:
    for size in [*range(0, 10**7, 99_991), *(10**n + 1 for n in range(7, 19)), 2**63 - 1]:
        assert size <= room_for(size) <= size + max(4 * 1024 * 1024, size // 16)
    assert room_for(0) == 0
    assert room_for(10**9) == room_for(10**9 + 10**6), "files of similar size share a group"


def test_each_set_of_origins_has_a_line() -> None:
    both = task(3, urls=("http://two/f", "http://one/f"))
    magnet = task(4, urls=("magnet:?xt=urn:btih:0",))
    queue = queue_of(task(1), task(2, urls=TWO), both, magnet, task(5, urls=("http://one:80/other",)))
    assert lines(queue) == {
        requirements_of(both): {
            ("one:80",): ["t1", "t5"],
            ("two:80",): ["t2"],
            ("one:80", "two:80"): ["t3"],
            (): ["t4"],
        }
    }
    assert met(queue) == ["t1", "t2", "t3", "t4", "t5"]


def test_queue_entry_has_the_requirements() -> None:
    one = task(1, URGENT, tags=GPU, came=5)
    [place] = queue_of(one).walk(0)
    assert place == QueuedTask((5 - 3 * AGE_MS, 1, "t1"), requirements_of(one), ("one:80",))


def test_group_that_fits_no_node_is_skipped_entirely() -> None:
    queue = queue_of(task(1, tags=GPU), task(2), task(3, tags=GPU, urls=TWO), task(4, tags=GPU), task(5, urls=TWO))
    walk = queue.walk(0)
    seen = []
    for place in walk:
        seen.append(place.task_id)
        if place.requirements.tags:
            walk.skip_bucket(place.requirements)
    assert seen == ["t1", "t2", "t5"]


def test_group_can_be_skipped_while_visiting_another() -> None:
    """For example, when its last suitable slot went to a task of another group."""
    queue = queue_of(task(1), task(2, tags=GPU), task(3), task(4, tags=GPU))
    walk = queue.walk(0)
    seen = []
    for place in walk:
        seen.append(place.task_id)
        walk.skip_bucket(requirements_of(task(9, tags=GPU)))
    assert seen == ["t1", "t3"]


def test_blocked_origin_skips_only_its_line() -> None:
    queue = queue_of(*(task(n, urls=TWO if n % 2 else ("http://one/f",)) for n in range(6)), task(6, tags=GPU))
    walk = queue.walk(0)
    seen = []
    for place in walk:
        seen.append(place.task_id)
        if place.origins == ("one:80",):
            walk.skip_line()
    assert seen == ["t0", "t1", "t3", "t5", "t6"]


def test_head_is_updated_on_add_and_remove() -> None:
    first, second, third = task(1), task(2), task(3, urls=TWO)
    queue = queue_of(second, third, first)
    [group] = queue.buckets.values()
    assert [queue_key[2] for queue_key in group.heads] == ["t1", "t3"]
    queue.discard(first)
    assert [queue_key[2] for queue_key in group.heads] == ["t2", "t3"]
    queue.discard(second)
    assert [queue_key[2] for queue_key in group.heads] == ["t3"]
    queue.add(first)
    assert met(queue) == ["t1", "t3"]
    queue.discard(third)
    queue.discard(first)
    assert (queue.buckets, len(queue), met(queue)) == ({}, 0, [])


def test_delayed_task_enters_its_line_when_due() -> None:
    queue = queue_of(task(1, not_before=500), task(2))
    assert queue.next_due() == 500
    assert met(queue, 499) == ["t2"]
    assert met(queue, 500) == ["t1", "t2"]
    assert queue.next_due() is None
    assert len(queue) == 2


def test_walk_enqueues_a_limited_number_of_due_tasks() -> None:
    """If many tasks are due at once, each walk enqueues the earliest ones until none is left."""
    queue = queue_of(*(task(n, not_before=500 + n) for n in range(MAX_DUE_PER_WALK + 3)))
    assert len(met(queue, 10**6)) == MAX_DUE_PER_WALK
    assert queue.next_due() == 500 + MAX_DUE_PER_WALK, "due already: the next walk is due, too"
    assert len(met(queue, 10**6)) == MAX_DUE_PER_WALK + 3
    assert queue.next_due() is None


@pytest.mark.parametrize("looked_at", [0, 499, 500, 501])
def test_delayed_task_can_be_removed_before_and_after_it_is_due(looked_at: int) -> None:
    late = task(1, not_before=500)
    queue = queue_of(late)
    queue.walk(looked_at)
    queue.discard(late)
    assert len(queue) == 0
    assert queue.next_due() is None
    assert met(queue, 10_000) == []


def test_removing_an_unknown_task_does_nothing() -> None:
    queue = queue_of(task(1))
    queue.discard(task(2))
    assert met(queue) == ["t1"]


def test_nothing_is_left_after_clearing() -> None:
    queue = queue_of(task(1), task(2, tags=GPU), task(3, not_before=500))
    queue.clear()
    assert (len(queue), queue.buckets, queue.next_due(), met(queue, 1000)) == (0, {}, None, [])
