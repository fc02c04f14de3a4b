"""Plan the next steps on a task's files in one download folder. `folder_reconciler.py` carries them out."""

from collections.abc import Iterator
from enum import Enum

from ariacluster.domain.task import Copy, CopyState, Task, TaskState
from ariacluster_node.state.cluster_state import INACTIVE
from ariacluster_node.state.file_locations import INCOMPLETE

UNCHECKABLE = (*INCOMPLETE, CopyState.DROPPING)
"""The states in which a copy may lack files without being damaged."""


class Lane(Enum):
    """A kind of work on a copy. Each kind has its own queue and limit, so that slow work doesn't hold up quick work."""

    JOB = "fetch for a user"
    RULE = "fetch for `copies`"
    SMALL = "fetch a few bytes"
    FOLLOW = "follow a download"
    VERIFY = "read all bytes"
    CHECK = "check and drop"


FETCHING = (Lane.JOB, Lane.RULE, Lane.SMALL, Lane.FOLLOW)
"""The kinds of work that fetch files."""


class Step(Enum):
    """One piece of work on a task's files. `plan` returns the first four, and `plan_review` the others."""

    VERIFY_PARTIAL = "read the files that have arrived of an unfinished group"
    FETCH = "fetch the files that the copy lacks"
    DISCARD_INCOMING = "delete the fetched files that are not published"
    REVIEW = "read the task's manifests, and take the steps of `plan_review`"
    REPORT_UNLISTED = "report the result's files, if the folder has their manifest"
    CHECK = "check the copy, and report the findings"
    FETCH_ORIGINALS = "fetch the downloaded bytes of the files that the check has found edited"
    DROP = "delete the copy, if another folder proves that it has the files"
    DROP_OTHER_ATTEMPTS = "delete the files of superseded attempts"


def plan(task: Task, copy: Copy | None, lane: Lane, *, is_responsible: bool, runs_here: bool) -> Iterator[Step]:
    """Yield the steps for a task whose turn has come in `lane`. `copy` is its copy in this folder.

    `is_responsible` says that this node works on that copy, and `runs_here` that a node of this folder downloads the task.
    """
    if copy and copy.state is CopyState.PARTIAL and lane is Lane.VERIFY:
        yield Step.VERIFY_PARTIAL
        return
    if copy and lane in FETCHING:
        yield Step.FETCH
        return
    # The keepers of a stopped task keep their jobs for its next run, so such a job doesn't count here.
    has_job = copy and copy.job and is_responsible and task.state not in INACTIVE
    # A group that runs here uses the same folder for incoming files. A file needs it only until it starts here, because
    # the worker adopts the bytes that this node has followed.
    needs_incoming = (task.is_group or task.state is TaskState.QUEUED) if runs_here else has_job
    if not needs_incoming:
        yield Step.DISCARD_INCOMING
    if task.result is not None:
        yield Step.REVIEW


def plan_review(task: Task, copy: Copy | None, lane: Lane, *, is_responsible: bool) -> Iterator[Step]:
    """Yield the steps that compare the published files of a downloaded task with the state, and delete needless ones."""
    if copy is None or copy.state is CopyState.WANTED:
        # A keeper reports its files when it does its job, but that job rests while the task is canceled.
        will_report = copy and copy.is_keeper and task.state not in INACTIVE
        if not will_report:
            yield Step.REPORT_UNLISTED
    elif is_responsible:
        yield from _check_and_drop(task, copy, lane)
    if lane is Lane.CHECK:
        yield Step.DROP_OTHER_ATTEMPTS


def _check_and_drop(task: Task, copy: Copy, lane: Lane) -> Iterator[Step]:
    if copy.state not in UNCHECKABLE:
        yield Step.CHECK
        # Another folder may delete its temporary copy only once this one has the downloaded bytes of each file.
        if copy.is_keeper and any(other.is_temporary for other in task.copies):
            yield Step.FETCH_ORIGINALS
    must_go = copy.is_temporary or copy.state is CopyState.DROPPING
    if must_go and lane is Lane.CHECK and not copy.job:
        yield Step.DROP
