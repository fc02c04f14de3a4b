"""Corrections that need a special disk or timing. `test_aria2_egress_proxy.py` tests the others with a real aria2c."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.http_workarounds import MAX_RESTARTS, corrected, name_after_redirect, name_of, with_cause
from ariacluster_node.aria2.interface import Download, Job
from ariacluster_node.aria2.response_log import Response
from ariacluster_node.state import retry

JOB = Aria2Job.of(Job(gid="a", urls=("http://one/get",), folder=Path("/f")))
NOT_FOUND = Download(gid="a", status="error", error_code=3)


def test_name_that_fat_refuses_is_replaced() -> None:
    response = Response(disposition=b'attachment; filename="a: b?.mkv"')
    assert name_of(JOB, response) == "a: b?.mkv"
    job = corrected(JOB, Download(gid="a", status="error", error_code=16), response, None)
    assert job is not None
    assert job.out == name_of(job, response) == "a_ b_.mkv"


def test_redirect_loop_ends() -> None:
    response = Response(missed_location="http://one/get?again")
    last = corrected(replace(JOB, restarts=MAX_RESTARTS - 1), NOT_FOUND, response, None)
    assert last is not None
    assert corrected(last, NOT_FOUND, response, None) is None


def test_target_of_a_redirect_that_expires_is_retried() -> None:
    download = with_cause(replace(JOB, urls=("http://two/signed",)), replace(NOT_FOUND, completed=1), None)
    assert retry.cause(download.error_code, download.error_message).retryable


@pytest.mark.parametrize(
    ("in_link", "in_target", "name"),
    [
        ("1.2.3", "app-1.2.3.zip", "app-1.2.3.zip"),
        ("download.html", "app.zip", "app.zip"),
        ("get.ashx", "table.csv", "table.csv"),
        ("model.ckpt", "9e3510c29e3510c2.bin", "model.ckpt"),
        ("app.zip", "blob.bin", "app.zip"),
    ],
)
def test_redirect_keeps_the_name_that_describes_the_file(in_link: str, in_target: str, name: str) -> None:
    assert name_after_redirect(f"http://a/{in_link}", in_target) == name
