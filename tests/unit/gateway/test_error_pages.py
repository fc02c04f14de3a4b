"""Detection of a web page served instead of the file."""

import pytest

from ariacluster_node.gateway.error_pages import is_page, is_placeholder, summary_of


def row(name: str = "film.mkv", size: int = 6_000_000) -> tuple[str, int]:
    """Return the name and the expected size of a file."""
    return name, size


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
    task: tuple[str, int], media_type: str, size: int, redirected: bool, page: bool
) -> None:
    assert is_placeholder(*task, media_type, size, redirected=redirected) is page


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
def test_small_file_that_is_a_page(task: tuple[str, int], head: bytes, page: bool) -> None:
    assert is_page(task[0], "application/octet-stream", len(head), head, expected_size=task[1]) is page


@pytest.mark.parametrize(
    ("name", "media_type", "size", "head", "page"),
    [
        ("film.mkv", "video/mp4", 6_000_000, b"<html>", False),
        ("film.mkv", "text/html", 6_000_000, b"<html>", True),
        ("page.html", "text/html", 64, b"<html>", False),
        ("download", "text/html", 64, b"<html>", False),
        ("2301.00001v2", "text/html", 64, b"<html>", False),
        ("scan.nii", "text/html", 0, b"<html>", True),
        ("table.csv", "text/html", 64, b"<html>", True),
        ("table.csv", "text/html", 3, b"1,2", False),
        ("x.rar", "text/html", 13, b"Link expired.", True),
        ("x.rar", "text/html", 13, b"Rar!\x1a\x07\0", False),
        ("genes.fasta", "text/html", 90_000, b">chr1", False),
        ("scan.nii", "application/json", 17, b'{"error": "gone"}', True),
        ("reply.json", "application/json", 17, b'{"error": "gone"}', False),
        ("297334", "application/json", 25, b'{"error": "Unauthorized"}', True),
        ("status", "application/json", 17, b'{"message": "up"}', False),
        ("menu.vue", "text/plain", 64, b"<script>", False),
        ("a.pdf", "application/pdf", 640, b"<br>Notice\n%PDF-1.4", False),
    ],
)
def test_response_is_judged_by_its_type_and_content(
    name: str, media_type: str, size: int, head: bytes, page: bool
) -> None:
    assert is_page(name, media_type, size, head) is page


@pytest.mark.parametrize(
    ("head", "summary"),
    [
        (b"<html><title>\n Sign in &amp; go </title><h1>Other", "Sign in & go"),
        (b"<style>p {}</style><script>a < b</script><p>The link has expired. Ask again.", "The link has expired."),
        (b"\x1b[2Jgone", "[2Jgone"),
        (b"<script>never ends", "text/html"),
    ],
)
def test_page_is_summarized_by_its_title_or_first_sentence(head: bytes, summary: str) -> None:
    assert summary_of(head, "text/html") == summary
