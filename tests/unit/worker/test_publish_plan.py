"""The decisions about complete downloads. `test_worker.py` has what follows from them."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.aria2_options import KEEP_PAGE
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.aria2.interface import Download
from ariacluster_node.worker.publish_plan import (
    MAX_PAUSE_S,
    SMALL_FILE_BYTES,
    Publish,
    RejectPage,
    is_due,
    plan,
    postpone,
)
from ariacluster_node.worker.reconcile import content_hash

SPEC = TaskSpec(urls=("https://example.org/a.iso",), dir="films", checksum="sha-256=" + "0" * 64)
DOWNLOAD = Download(gid="a", status="complete", total=SMALL_FILE_BYTES)


def planned(download: Download | None, spec: TaskSpec = SPEC, *, logged_in: bool = False) -> Publish | RejectPage:
    return plan(
        Task(id="a", seq=1, spec=spec, created_at=0, updated_at=0), download, "", {}, may_have_logged_in=logged_in
    )


@pytest.mark.parametrize(
    ("download", "is_slow"), [(DOWNLOAD, False), (replace(DOWNLOAD, total=SMALL_FILE_BYTES + 1), True), (None, True)]
)
def test_only_a_file_that_is_known_to_be_small_is_published_at_once(download: Download | None, is_slow: bool) -> None:
    assert planned(download).is_slow is is_slow


def test_file_is_public_only_if_aria2_has_downloaded_it_without_a_login() -> None:
    steps = [planned(DOWNLOAD), planned(DOWNLOAD, logged_in=True), planned(None)]
    assert [step.request.is_public for step in steps] == [True, False, False]


def test_rejected_page_is_kept_as_the_download_that_the_option_would_publish() -> None:
    page, keeping = replace(DOWNLOAD, page="Log in"), replace(SPEC, options={KEEP_PAGE: "true"})
    rejected = planned(page)
    assert isinstance(rejected, RejectPage)
    assert rejected.request.content_hash == content_hash(keeping) != content_hash(SPEC)
    assert isinstance(planned(page, keeping), Publish)


def test_pause_after_a_failure_doubles_up_to_its_limit() -> None:
    postponed, pauses = None, []
    for _ in range(11):
        postponed = postpone(postponed, "failure.rename", 100.0)
        pauses.append(postponed.due - 100.0)
    assert pauses == [1, 2, 4, 8, 16, 32, 64, 128, 256, MAX_PAUSE_S, MAX_PAUSE_S]
    assert [is_due(postponed, now, is_assigned_here=True) for now in (399.0, 400.0)] == [False, True]
