"""`add` with many tasks: batches, order, errors and interruptions."""

import gzip
import json
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from ariacluster.cli.add_input import TaskRequest
from ariacluster.cli.commands.add import LONG_LIST, MAX_BYTES, MAX_TASKS, batches
from ariacluster.cli.commands.add_folders import MANY_HUB_FILES, GroupAdder
from ariacluster.domain.errors import Duplicate, InvalidInput, NoQuorum
from ariacluster.domain.task_spec import MAX_DOCUMENT, digest_of
from ariacluster.protocol.error_documents import Problem
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.state.commands import MarkLost
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.servers.torrent import bencode, padded

TORRENT = bencode({"info": {"name": "a", "length": 1, "piece length": 16_384, "pieces": bytes(20)}})
METALINK = b'<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="b"><url>http://o/b</url></file></metalink>'


def wanted(number: int, **fields: Any) -> TaskRequest:
    return TaskRequest(TaskCreate(url=f"http://o/{number}", **fields), str(number))


def test_batches_fit_into_a_request() -> None:
    many = [wanted(number) for number in range(2 * MAX_TASKS + 1)]
    assert [len(part) for part in batches(many)] == [MAX_TASKS, MAX_TASKS, 1]
    assert [item for part in batches(many) for item in part] == many, "in their order"
    assert list(batches([])) == []
    long = [wanted(number, out="x" * 300_000) for number in range(7)]
    assert all(len(msgspec.json.encode([item.task for item in part])) < MAX_BYTES + 1000 for part in batches(long))
    assert [len(part) for part in batches(long)] == [2, 2, 2, 1]


def test_torrent_file_gets_its_own_request() -> None:
    document = TaskRequest(TaskCreate(torrent="eA=="), "x.torrent")
    assert [len(part) for part in batches([wanted(1), document, wanted(2), wanted(3)])] == [1, 1, 2]


@pytest.mark.medium
async def test_many_tasks_keep_their_order(site: ServedSite, api: ServedApi, run: Run, tmp_path: Path) -> None:
    listed = tmp_path / "list.txt"
    listed.write_text("\n".join([*(f"http://o/{number}" for number in range(1500)), "gopher://x", "http://o/last"]))
    ran = await run("add", "-i", str(listed))
    assert ran.code == 1 and ran.out == ""
    assert [task.name for task in site.tasks()] == [*(str(number) for number in range(1500)), "last"]
    assert [request for request in api.requests if request.startswith("POST")] == ["POST /tasks/batch"] * 2
    assert f"error: {listed}:1501: gopher://x: This URL has the scheme" in ran.err
    assert ran.err.endswith("1,501 downloads added, 1 not added.\n")


@pytest.mark.parametrize(("count", "hints"), [(LONG_LIST - 1, 0), (LONG_LIST, 1)])
async def test_long_list_suggests_a_group(run: Run, tmp_path: Path, count: int, hints: int) -> None:
    listed = tmp_path / "list.txt"
    listed.write_text("\n".join(f"http://o/{number}" for number in range(count)))
    ran = await run("add", "-i", str(listed))
    assert (ran.code, ran.err.count("--as-folder NAME")) == (0, hints)


async def test_many_errors_are_counted(run: Run, tmp_path: Path) -> None:
    listed = tmp_path / "list.txt"
    listed.write_text("gopher://x\n" * 25)
    ran = await run("add", "-i", str(listed))
    assert ran.code == 1 and ran.err.count("error: ") == 20
    assert "0 downloads added, 25 not added (the first 20 are shown)." in ran.err
    assert (await run("add", "-i", str(listed), "-o", "json")).err.count("gopher://x") == 25, "a script hears of each"


async def test_add_prints_whole_tasks_for_scripts(site: ServedSite, run: Run) -> None:
    many = [f"http://o/{number}" for number in range(30)]
    lines = (await run("add", *many, "-o", "ndjson")).out.splitlines()
    assert [msgspec.json.decode(line, type=TaskResource).url for line in lines] == many
    known = (await run("add", *many, "--force", "-o", "json")).out
    assert len(json.loads(known)) == 30 and len(site.tasks()) == 60


async def test_duplicate_shows_the_existing_task(site: ServedSite, api: ServedApi, run: Run) -> None:
    assert (await run("add", "http://o/x")).code == 0
    first = site.tasks()[0].id
    for arguments in (["http://o/x"], ["http://o/x", "http://o/y"]):
        ran = await run("add", *arguments)
        assert ran.code == 1 and "this file as x (" in ran.err and ran.err.count("Set `--force` to add it anyway.") == 1
    known = msgspec.json.decode((await run("add", "http://o/x", "-o", "json")).err, type=Problem)
    assert (known.code, known.task) == ("duplicate", first)
    api.faults = [Duplicate("It is fetched already.", task=first)]
    assert (await run("add", "http://o/x")).err.count("already. Use --force to add it anyway.") == 1
    assert (await run("add", "http://o/x", "--force")).code == 0
    assert [task.name for task in site.tasks()] == ["x", "y", "x"]


async def test_watch_follows_the_existing_task_of_a_duplicate(site: ServedSite, run: Run) -> None:
    [task] = await site.put("pending")
    await site.publish(task, {"file-1.bin": b"x"})
    code, out, err = await run("add", "--watch", site.tasks()[0].url)
    assert (code, "completed" in out, len(site.tasks())) == (0, True, 1), err


@pytest.mark.parametrize("known", [None, f"sha-256={'a' * 64}", f"sha-256={'b' * 64}"], ids=["none", "same", "other"])
async def test_duplicate_stands_in_only_with_the_same_checksum(
    site: ServedSite, run: Run, tmp_path: Path, known: str | None
) -> None:
    [task] = await site.put("pending", checksum=known)
    await site.publish(task, {"file-1.bin": b"x"})
    url, checksum = site.tasks()[0].url, f"SHA256={'A' * 64}"
    (listed := tmp_path / "list").write_text(f"{url}\n  checksum={checksum}\n" * 2)
    is_same = known == f"sha-256={'a' * 64}"
    for arguments in ([url, "--checksum", checksum], ["-i", str(listed)]):
        ran = await run("add", "--watch", *arguments)
        assert (ran.code, "--force" in ran.err) == ((0, False) if is_same else (1, True)), ran


async def test_duplicate_of_a_completed_task_shows_where_the_file_is(site: ServedSite, run: Run) -> None:
    await site.update("alpha", download_folder="/srv/downloads")
    [task] = await site.put("pending", urls=("http://o/x.iso",))
    await site.publish(task, {"x.iso": b"x"})
    ran = await run("add", "http://o/x.iso")
    assert ran.code == 1 and ran.err.endswith("The file is at alpha:/srv/downloads/x.iso\n")


async def test_add_uploads_torrent_and_metalink_files(site: ServedSite, run: Run, tmp_path: Path) -> None:
    (tmp_path / "a.torrent").write_bytes(TORRENT)
    (tmp_path / "b.META4").write_bytes(METALINK)
    ran = await run("add", str(tmp_path / "a.torrent"), str(tmp_path / "b.META4"), "http://o/c.torrent", "--paused")
    assert (ran.code, ran.err) == (0, "")
    assert [(task.document, task.status) for task in site.tasks()] == [
        ("torrent", "paused"),
        ("metalink", "paused"),
        (None, "paused"),
    ]
    assert await site.leader().documents.read(digest_of(TORRENT)) == TORRENT
    largest = tmp_path / "largest.torrent"
    largest.write_bytes(padded(TORRENT, MAX_DOCUMENT))
    assert (await run("add", str(largest), "--force")).code == 0
    largest.write_bytes(bytes(MAX_DOCUMENT + 1))
    ran = await run("add", str(largest))
    assert ran.code == 2 and "(15,728,641 bytes; limit 15,728,640)" in " ".join(ran.err.replace("│", " ").split())
    ran = await run("add", str(tmp_path / "none.torrent"))
    assert ran.code == 2 and "Can't read" in ran.err and "No such file" in ran.err
    (tmp_path / "list.txt").write_text("http://o/x")
    ran = await run("add", str(tmp_path / "list.txt"))
    assert ran.code == 2 and "use `--input-file" in " ".join(ran.err.replace("│", " ").split())
    ran = await run("add", str(tmp_path / "a.torrent"), "--mirror", "http://o/x")
    assert ran.code == 2 and "--mirror" in ran.err


async def test_interrupted_submit_shows_how_many_were_added(
    site: ServedSite, api: ServedApi, run: Run, tmp_path: Path
) -> None:
    listed = tmp_path / "list.txt"
    listed.write_text("\n".join(f"http://o/{number}" for number in range(MAX_TASKS + 5)))
    api.faults = [0.0, NoQuorum("A majority is lost: beta, gamma.")]
    ran = await run("add", "-i", str(listed))
    assert (ran.code, len(site.tasks())) == (4, MAX_TASKS)
    assert "A majority is lost" in ran.err
    assert f"{MAX_TASKS:,} of {MAX_TASKS + 5:,} downloads were added. Run the same command again" in ran.err


async def test_error_names_the_command_line_option(api: ServedApi, run: Run) -> None:
    for field, text in (
        ("dir", "--dir: "),
        ("options.foo", "--option foo: "),
        ("headers[1]", "--header: "),
        ("new", ""),
    ):
        api.faults = [InvalidInput("Not that.", field=field)]
        assert (await run("add", "http://o/x")).err == f"error: http://o/x: {text}Not that.\n"
    api.faults = [InvalidInput("Not that.", field="dir")]
    assert msgspec.json.decode((await run("add", "http://o/x", "-o", "json")).err, type=Problem).field == "dir"
    api.faults = [InvalidInput("Not that.", field="node")]
    assert "--to: Not that." in (await run("move", "1" * 16, "--to", "x")).err


async def test_empty_input_file_adds_nothing(run: Run, tmp_path: Path) -> None:
    (tmp_path / "empty").write_text("# nothing\n")
    ran = await run("add", "-i", str(tmp_path / "empty"))
    assert (ran.code, ran.out) == (0, "") and "Nothing was added" in ran.err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_session_uploads_its_torrent_files(site: ServedSite, run: Run, tmp_path: Path, encoding: str) -> None:
    (tmp_path / "a.torrent").write_bytes(TORRENT)
    session = tmp_path / "aria2.session"
    session.write_text(f"{tmp_path}/a.torrent\n pause=true\n{tmp_path}/deleted.torrent\n", encoding)
    ran = await run("add", "-i", str(session))
    assert [(task.document, task.status) for task in site.tasks()] == [("torrent", "paused")]
    assert ran.code == 1 and "deleted.torrent" in ran.err


async def test_compressed_session_is_imported(site: ServedSite, run: Run, tmp_path: Path) -> None:
    session, data = tmp_path / "session.gz", gzip.compress(b"http://one/f\n")
    for content, code in ((data[:-5], 2), (data, 0)):
        session.write_bytes(content)
        assert (await run("add", "-i", str(session))).code == code
    assert len(site.tasks()) == 1


async def test_unknown_node_is_rejected(site: ServedSite, run: Run) -> None:
    [task] = await site.put("pending")
    for command in (["add", "http://o/x"], ["add", "http://o/x", "--as-folder", "g"], ["edit", task]):
        option = "--set-node" if "edit" in command else "--node"
        ran = await run(*command, option, "nass")
        assert ran.code == 1 and f"{option}: There is no node nass" in ran.err


async def test_delivery_of_files_that_are_there_succeeds(site: ServedSite, run: Run) -> None:
    for task in await site.put("pending", "pending"):
        await site.publish(task, {task: b"x"})
    urls = [task.url for task in site.tasks()]
    for given in (urls[:1], urls):
        assert (await run("add", *given, "--deliver-to", "alpha")).code == 0
    assert len(site.tasks()) == 2


@pytest.mark.parametrize("url", ["htp://a:hunter2@o/x", "http://a:hunter2#/@o/x", "htp://o/x?token=hunter2"])
async def test_errors_hide_the_secrets_of_a_link(run: Run, url: str) -> None:
    for command in (["add"], ["add", "-o", "json"], ["rm"], ["rm", "-o", "json"], ["status"], []):
        ran = await run(*command, url)
        assert ran.code and "hunter2" not in ran.out + ran.err, command


async def test_file_on_an_offline_node_is_offered_again(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    nas = (await site.add("nas")).me.id
    for task in await site.put("pending", "pending", node="nas"):
        await site.complete(task, node="nas")
    await site.stop("nas")
    await site.commit(MarkLost(nas, 1))
    links = [task.url for task in site.tasks()]
    for arguments in (["--watch", links[0]], ["--watch", *links], links):
        ran = await run("add", *arguments)
        assert (ran.code, ran.out) == (1, "") and ran.err.count("on nas, which is offline") == 1
    assert f"ariacluster add --force --deliver-to alpha {' '.join(links)}\n" in ran.err
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("ariacluster.cli.commands.add_offline_duplicates.confirm", lambda question: True)
    assert (await run("add", links[0])).code == 0
    assert [task.deliver_to for task in site.tasks()] == [None, None, "alpha"]
    assert "ariacluster watch" in (await run("add", links[0])).err, "the new download, not the one out of reach"


async def test_link_without_scheme_is_no_local_file(site: ServedSite, run: Run) -> None:
    assert (await run("add", "--paused", "example.org/a.torrent")).code == 0
    assert [task.url for task in site.tasks()] == ["https://example.org/a.torrent"]
    assert "Can't read debian.torrent" in (await run("add", "debian.torrent")).err


async def test_pattern_is_expanded_for_shells_that_leave_it(site: ServedSite, run: Run, tmp_path: Path) -> None:
    folder = tmp_path / "[new]"
    folder.mkdir()
    for name in "ab":
        info: dict[str, Any] = {"name": name, "length": 1, "piece length": 16_384, "pieces": bytes(20)}
        (folder / f"{name}.torrent").write_bytes(bencode({"info": info}))
    assert (await run("add", str(folder / "*.torrent"))).code == 0
    assert [task.name for task in site.tasks()] == ["a", "b"]
    ran = await run("add", str(folder / "*.meta4"))
    assert (ran.code, "Can't read" in ran.err) == (2, True)


@pytest.mark.parametrize(("count", "hints"), [(MANY_HUB_FILES - 1, 0), (MANY_HUB_FILES, 1)])
async def test_many_files_of_a_model_suggest_its_repository(
    run: Run, monkeypatch: pytest.MonkeyPatch, count: int, hints: int
) -> None:
    monkeypatch.setattr(GroupAdder, "take_folder", AsyncMock(return_value=[]))  # It would ask Hugging Face.
    ran = await run("add", *(f"hf://org/name/{number}.bin" for number in range(count)))
    assert (ran.code, ran.err.count("--include PATTERN")) == (0, hints)
