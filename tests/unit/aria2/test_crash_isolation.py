from ariacluster_node.aria2.crash_isolation import FORGET_AFTER_S, ISOLATION_S, AttemptRef, CrashingTask, CrashTracker

A, B, C, D = AttemptRef("a", 1), AttemptRef("b", 1), AttemptRef("c", 1), AttemptRef("d", 1)
ALL = [A, B, C]


def tried() -> CrashTracker:
    """Three tasks ran during two aria2c crashes. One of them now runs in isolation."""
    crash_tracker = CrashTracker()
    crash_tracker.crashed(ALL, 0)
    crash_tracker.crashed(ALL, 1)
    assert crash_tracker.held_back(ALL) == {"b", "c"}
    return crash_tracker


def test_one_crash_holds_back_no_task() -> None:
    crash_tracker = CrashTracker()
    crash_tracker.crashed(ALL, 0)
    assert crash_tracker.held_back(ALL) == set()


def test_suspects_run_alone_after_the_second_crash() -> None:
    crash_tracker = tried()
    assert crash_tracker.held_back([*ALL, D]) == {"b", "c", "d"}


def test_task_that_crashes_alone_is_blamed_and_the_next_is_tried() -> None:
    crash_tracker = tried()
    crash_tracker.observe(ALL, [A], 2)
    crash_tracker.crashed([A], 3)
    assert crash_tracker.crashing == [CrashingTask(A, 3)]
    assert crash_tracker.held_back(ALL) == {"a", "c"}


def test_task_that_never_ran_alone_is_not_blamed() -> None:
    crash_tracker = CrashTracker()
    for end in range(9):
        crash_tracker.crashed([A, B], end)
    assert crash_tracker.crashing == []


def test_task_that_runs_alone_long_enough_is_cleared() -> None:
    crash_tracker = tried()
    crash_tracker.observe(ALL, [A], 10)
    crash_tracker.observe(ALL, [A], 10 + ISOLATION_S - 1)
    assert crash_tracker.held_back(ALL) == {"b", "c"}
    crash_tracker.observe(ALL, [A], 10 + ISOLATION_S)
    assert crash_tracker.held_back(ALL) == {"a", "c"}, "the next one is tried"


def test_repeat_suspect_must_run_alone_for_longer() -> None:
    crash_tracker = tried()
    crash_tracker.observe(ALL, [A], 10)
    crash_tracker.observe(ALL, [A], 10 + ISOLATION_S)
    crash_tracker.crashed([A], 50)
    crash_tracker.crashed([A], 51)
    assert crash_tracker.held_back([A, D]) == {"d"}
    crash_tracker.observe([A, D], [A], 60)
    crash_tracker.observe([A, D], [A], 60 + 2 * ISOLATION_S - 1)
    assert crash_tracker.held_back([A, D]) == {"d"}
    crash_tracker.observe([A, D], [A], 60 + 2 * ISOLATION_S)
    assert crash_tracker.held_back([A, D]) == set()


def test_time_beside_other_tasks_does_not_count() -> None:
    crash_tracker = tried()
    crash_tracker.observe(ALL, [A], 10)
    crash_tracker.observe(ALL, [A, D], 20)
    crash_tracker.observe(ALL, [A], 30)
    crash_tracker.observe(ALL, [A], 10 + ISOLATION_S)
    assert crash_tracker.held_back(ALL) == {"b", "c"}


def test_completed_task_is_cleared() -> None:
    crash_tracker = tried()
    crash_tracker.clear(A)
    assert crash_tracker.held_back([B, C]) == {"c"}
    crash_tracker.clear(B)
    crash_tracker.clear(C)
    assert crash_tracker.held_back(ALL) == set()


def test_removed_task_is_forgotten_and_new_attempt_starts_clean() -> None:
    crash_tracker = tried()
    crash_tracker.crashed([A], 3)
    again = AttemptRef("a", 2)
    crash_tracker.observe([again], [], 4)
    assert crash_tracker.crashing == []
    assert crash_tracker.held_back([again]) == set()


def test_crashes_far_apart_are_unrelated() -> None:
    crash_tracker = CrashTracker()
    crash_tracker.crashed([A, B], 0)
    crash_tracker.crashed([A, B], FORGET_AFTER_S)
    assert crash_tracker.held_back([A, B]) == set()
    crash_tracker.crashed([A, B], FORGET_AFTER_S + 1)
    assert crash_tracker.held_back([A, B]) == {"b"}
    crash_tracker.observe([A, B], [A, B], 3 * FORGET_AFTER_S)
    assert crash_tracker.held_back([A, B]) == set()
