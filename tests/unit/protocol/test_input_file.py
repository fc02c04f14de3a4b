"""Lists of downloads: plain ones and aria2's."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task_validation import validate_task
from ariacluster.messages import to_text
from ariacluster.protocol.input_file import MAX_LINE_CHARS, parse, read
from ariacluster.protocol.requests import TaskCreate

LISTED = """\
# the isos
http://a.example/1.iso

http://a.example/2.iso\thttp://b.example/2.iso
  out=two.iso
  dir=isos
  checksum=sha-256=00ff
  header=X-One: 1
  header=X-Two: 2
  max-connection-per-server=4
"""


def test_list_in_the_format_of_aria2() -> None:
    one, two = parse("\ufeff" + LISTED.replace("\n", "\r\n"))
    assert (one.line, one.urls, one.out, one.options) == (2, ["http://a.example/1.iso"], None, {})
    assert two.urls == ["http://a.example/2.iso", "http://b.example/2.iso"]
    assert (two.line, two.out, two.folder, two.checksum) == (4, "two.iso", "isos", "sha-256=00ff")
    assert two.headers == ["X-One: 1", "X-Two: 2"]
    assert two.options == {"max-connection-per-server": "4"}


@pytest.mark.parametrize(
    ("text", "links"),
    [
        ("http://a/f.iso http://b/f.iso", [["http://a/f.iso", "http://b/f.iso"]]),
        ("http://a/1.iso http://a/2.iso", [["http://a/1.iso"], ["http://a/2.iso"]]),
        ("http://a/1.iso\thttp://b/2.iso", [["http://a/1.iso", "http://b/2.iso"]]),
        ("the disk\thttp://a/1.iso", [["http://a/1.iso"]]),
        ("  - http://a/1.iso\n\thttp://a/2.iso", [["http://a/1.iso"], ["http://a/2.iso"]]),
        ("  HTTP://A/f?x=1&amp;y=2", [["http://a/f?x=1&y=2"]]),
        ("http://a/f\n  referer=http://a/", [["http://a/f"]]),
        ("a disk", [["a disk"]]),
    ],
)
def test_links_in_a_line_are_mirrors_or_downloads(text: str, links: list[list[str]]) -> None:
    assert [entry.urls for entry in parse(text)] == links


@pytest.mark.parametrize(("text", "line"), [("  out=x\nhttp://a", "Line 1"), ("http://a\n  nonsense", "Line 2")])
def test_invalid_line_is_named(text: str, line: str) -> None:
    with pytest.raises(InvalidInput, match=line):
        parse(text)


@pytest.mark.medium
@given(st.text())
def test_any_text_is_read_or_refused(text: str) -> None:
    try:
        entries = parse(text)
    except InvalidInput:
        return
    assert all(entry.urls for entry in entries)


def test_errors_are_returned_beside_valid_entries() -> None:
    entries, problems = read("  out=x\nhttp://a\n  nonsense\n  split=4\nhttp://b\n  =5\nhttp://" + "c" * MAX_LINE_CHARS)
    assert [(entry.line, entry.urls, entry.options) for entry in entries] == [
        (2, ["http://a"], {"split": "4"}),
        (5, ["http://b"], {}),
    ]
    assert [(problem.line, problem.entry) for problem in problems] == [(1, 0), (3, 2), (6, 5), (7, 0)]
    assert all(f"Line {problem.line}" in to_text(problem.message) for problem in problems)


SESSION = """\
http://a/1.iso\thttp://b/1.iso
 gid=0123456789abcdef
 dir=/home/ada/dl
 out=isos/one.iso
 pause=true
 continue=true
 allow-overwrite=false
 split=16
 header=Cookie: a=b
 load-cookies=/home/ada/cookies.txt
"""


def test_aria2_session_is_imported_without_cluster_managed_options() -> None:
    [entry] = parse(SESSION)
    assert entry.skipped == ["gid", "dir", "continue"]
    assert entry.to_task(TaskCreate(dir="new", priority="low", headers=["A: b"])) == TaskCreate(
        urls=["http://a/1.iso", "http://b/1.iso"],
        out="one.iso",
        dir="new/isos",
        paused=True,
        priority="low",
        headers=["A: b", "Cookie: a=b"],
        options={"allow-overwrite": "false", "split": "16", "load-cookies": "/home/ada/cookies.txt"},
    )


def test_options_above_the_first_link_apply_to_all() -> None:
    one, two = parse(
        "max-concurrent-downloads=5\nsplit=4\nrpc-secret=x\nhttp://a/1\nhttp://a/2\nsplit=8\nreferer=http://a/"
    )
    assert (one.options, one.skipped) == ({"split": "4"}, ["max-concurrent-downloads", "rpc-secret"])
    assert two.options == {"split": "8", "referer": "http://a/"}


def test_misspelled_option_is_left_for_the_node_to_refuse() -> None:
    [entry] = parse("http://a/1\n  spilt=4")
    assert entry.options == {"spilt": "4"}


def test_oversized_list_is_refused_early() -> None:
    assert len(read("# comment\n\nhttp://a/\n out=x\nhttp://b/\n", limit=2).entries) == 2
    with pytest.raises(InvalidInput, match="at most 2 downloads"):
        read("http://a/\n" * 4, limit=2)


def test_list_of_another_download_manager_is_adapted() -> None:
    [entry] = parse("http://a/1\n out=/apps\\one.iso\n max-connection-per-server=64\n disk-cache=64M")
    task = entry.to_task(TaskCreate())
    assert (task.dir, task.out, task.options) == ("apps", "one.iso", {})
    assert entry.skipped == ["max-connection-per-server", "disk-cache"]


@pytest.mark.parametrize(
    "option",
    [
        pytest.param("bt-tracker=" + ",".join(["udp://tracker.example:6969/announce"] * 200), id="many trackers"),
        pytest.param(f"out={'文' * 100}.mp4", id="long name"),
        "out=第1話\u3000始まり\xa0👩\u200d💻.mp4",
        "min-split-size=4K",
        "dry-run=false",
        "select-file=",
        "header=",
        r"dir=films\new",
    ],
)
def test_usual_option_in_a_list_gives_a_valid_task(option: str) -> None:
    [entry] = parse(f"http://a/1\n {option}")
    task = entry.to_task(TaskCreate())
    validate_task(urls=entry.urls, out=task.out, headers=task.headers, options=task.options | {"dir": task.dir})


@pytest.mark.parametrize("folder", ["${HOME}/Downloads", r"\\nas\films", r"D:\films"])
def test_absolute_folder_is_skipped(folder: str) -> None:
    assert parse(f"dir={folder}\nhttp://a/1")[0].skipped == ["dir"]


def test_links_need_no_scheme() -> None:
    entries = parse(
        "a.example/1\n  out=a.example/x\n  a.example/2\na.example/3\tb.example/4\na.example/5 http://a.example/6"
    )
    assert [validate_task(urls=entry.urls).urls for entry in entries] == [
        ("https://a.example/1",),
        ("https://a.example/2",),
        ("https://a.example/3", "https://b.example/4"),
        ("https://a.example/5",),
        ("http://a.example/6",),
    ]
