"""Detection of a web page served instead of the file."""

import pytest

from ariacluster.domain.task import Task, TaskSpec
from ariacluster_node.aria2.error_pages import is_page, may_be_page, replaces
from ariacluster_node.aria2.http_validators import differ, validator

OLD, NEW = "Wed, 21 Oct 2015 07:28:00 GMT", "Thu, 22 Oct 2015 07:28:00 GMT"


def row(name: str = "film.mkv", size: int = 6_000_000) -> Task:
    return Task(id="t", spec=TaskSpec(urls=(f"http://one/{name}",)), seq=1, size=size, created_at=0, updated_at=0)


@pytest.mark.parametrize(
    ("task", "media_type", "size", "redirected", "page"),
    [
        (row(), "text/html", 64, False, True),
        (row(), "text/html", 0, False, True),
        (row(size=0), "text/html", 0, False, True),
        (row("download"), "text/html", 64, False, True),
        (row("download"), "text/html", 0, False, True),
        (row("download", size=0), "text/html", 64, False, False),
        (row("about.html", size=5_000), "text/html", 5_100, False, False),
        (row(), "text/html", 6_000_000, False, False),
        (row(), "application/json", 64, False, True),
        (row("download"), "application/json", 0, False, True),
        (row("table.json"), "application/json", 0, False, False),
        (row("download", size=600_000_000), "text/html", 1_200_000, False, True),
        (row(), "text/plain", 5_900_000, False, False),
        (row(), "application/octet-stream", 64, False, False),
        (row(), "application/octet-stream", 64, True, True),
        (row(), "video/x-matroska", 5_900_000, True, False),
        (row(), "video/mp4", 90_000, False, True),
        (row("download"), "text/html", 800_000, False, True),
        (row(), "", 0, False, False),
    ],
)
def test_response_instead_of_a_started_file(
    task: Task, media_type: str, size: int, redirected: bool, page: bool
) -> None:
    assert replaces(task, media_type, size, redirected=redirected) is page


@pytest.mark.parametrize(
    ("task", "head", "page"),
    [
        (row(), b"<!DOCTYPE html><html>", True),
        (row(size=0), b"\xef\xbb\xbf\n <!-- a --> <HTML lang=en>", True),
        (row(), b'{"error": "too many downloads"}', True),
        (row(size=0), b'{"error": "too many downloads"}', True),
        (row(size=0), b'<?xml version="1.0"?>\n<Error><Code>AccessDenied</Code>', True),
        (row(size=0), b'{"layers": 12}', False),
        (row(size=0), b'{"message": "header of a binary file"}\0\1', False),
        (row(), b"\x1aE\xdf\xa3 matroska", False),
        (row(), b"", False),
    ],
)
def test_small_file_that_is_a_page(task: Task, head: bytes, page: bool) -> None:
    assert is_page(task, len(head), head) is page


def test_only_small_files_of_binary_formats_are_inspected() -> None:
    assert may_be_page(row(), 64)
    assert not may_be_page(row(), 6_000_000)
    assert not may_be_page(row("page.html"), 64)
    assert not may_be_page(row("download"), 64)


@pytest.mark.parametrize(
    ("one", "other", "same_size", "another"),
    [
        (("", ""), ('"a"', OLD), True, False),
        (('"a"', ""), ('"a"', ""), False, False),
        (('"a"', ""), ('"b"', ""), True, True),
        (('"a"', OLD), ('"b"', OLD), True, False),
        (('"a"', OLD), ('"b"', OLD), False, True),
        (('"a"', OLD), ('"a"', NEW), True, False),
        (('"a"', OLD), ('"b"', NEW), True, True),
        (("", OLD), ("", NEW), True, True),
        (('"a"', OLD), ("", OLD), False, False),
        (('"a b:c"', ""), ('"a b:c"', OLD), False, False),
    ],
)
def test_validators(one: tuple[str, str], other: tuple[str, str], same_size: bool, another: bool) -> None:
    assert differ(validator(*one), validator(*other), same_size=same_size) is another
    assert differ(validator(*other), validator(*one), same_size=same_size) is another


def test_file_that_matches_its_checksum_is_not_a_page() -> None:
    spec = TaskSpec(urls=("http://one/a.doc",), checksum=f"md5={'0' * 32}")
    assert not is_page(Task(id="t", spec=spec, seq=1, created_at=0, updated_at=0), 6, b"<html>")
