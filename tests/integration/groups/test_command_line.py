"""Folders, models and groups on the command line."""

import json
import os
import pty
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.integration.groups.test_sync import content
from tests.support import nodes
from tests.support.cli import Ran, ariacluster, launch
from tests.support.nodes import Node
from tests.support.servers.folder_servers import folder_server
from tests.support.servers.hub import TOKEN
from tests.support.servers.salted_hub import salted, salted_hub, unsalted_files_in
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]


class Site(NamedTuple):
    """Two nodes, and a web server for the folder `root`."""

    node: Node
    other: Node
    root: Path
    url: str

    def publish(self, folder: str, files: dict[str, str]) -> str:
        for name, text in files.items():
            (self.root / folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / folder / name).write_text(text)
        return f"{self.url}/{folder}/"

    async def run(self, *arguments: str, code: int = 0, stdin: str = "", **environ: str) -> Ran:
        environ = {"HF_TOKEN": "", "HF_ENDPOINT": ""} | environ
        ran = await ariacluster(*arguments, url=self.node.address, stdin=stdin, environ=environ)
        assert ran.code == code, ran
        return ran


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    data, root, work = map(tmp_path_factory.mktemp, ("nodes", "root", "server"))
    async with nodes.cluster(data, 2) as cluster, folder_server("python", root, work) as url:
        yield Site(cluster.nodes[0], cluster.nodes[1], root, url)


async def test_folder_is_previewed_added_and_used_by_name(site: Site, tmp_path: Path) -> None:
    files = {".hidden": "1", "a b/[red]ü.txt": "22"}
    add = [
        "add",
        "-r",
        site.publish("raw", files | {"x.tmp": "3"}),
        "--exclude",
        "*.tmp",
        "--out",
        "trip",
        "--dir",
        "in",
    ]
    preview = (await site.run(*add, "--dry-run")).out
    assert "│  └─ [red]ü.txt" in preview and "2 files" in preview and "(1 left out)" in preview
    await site.run("show", "trip", code=1)

    await site.run(*add, "--watch")
    assert content(site.node.downloads / "in/trip") == files
    rows = (await site.run("ls")).out
    assert "trip/ (2 files)" in rows and ".hidden" not in rows
    assert "trip/ (2 files)" in (await site.run("ls", "--folders")).out
    assert ".hidden" in (await site.run("show", "trip", "--files", "all")).out
    assert ".hidden" in (await site.run("show", "trip")).out
    assert "Nothing new" in (await site.run("sync", "--search", "trip", "--yes")).out
    await site.run("edit", "--search", "trip", "--every", "1d", "--yes")
    assert "synced every 1 d" in (await site.run("ls")).out
    await site.run("rm", "--data", "--yes", ".hidden", code=1)
    await site.run("get", "trip", "-O", str(tmp_path))
    assert content(tmp_path / "trip") == files


async def test_get_saves_one_file_or_subfolder_with_its_date(site: Site, tmp_path: Path) -> None:
    link = site.publish("album", {"a": "1", "x/2020/b": "2", "x/2020/in/c": "3", "x/2020.old/d": "4"})
    os.utime(site.root / "album/a", (0, 1_500_000_000))
    await site.run(
        "add", "-r", link, "--dir", "in", "--option", "remote-time=true", "--node", site.other.name, "--watch"
    )
    for _ in range(2):  # The date must not make the saved file look like the original in the second run.
        await site.run("get", "album/a", "in/album/x/2020/", "-O", str(tmp_path))
    assert content(tmp_path) == {"a": "1", "2020/b": "2", "2020/in/c": "3"}
    assert int((tmp_path / "a").stat().st_mtime) == 1_500_000_000
    task_id = (await site.node.get("/tasks/album"))[1]["id"]
    assert (await site.run("get", f"{task_id[:8]}/x/2020/b", "-O", "-")).out == "2"
    assert "--files all" in (await site.run("get", "album/x/20", "-O", str(tmp_path), code=1)).err
    assert "album/x/2020/in/c?" in (await site.run("get", "album/c", "-O", str(tmp_path), code=1)).err
    await site.run("add", "-r", site.publish("in", {"own": "5"}), "--dir", "elsewhere", "--watch")
    assert [(await site.run("get", path, "-O", "-")).out for path in ("in/album/a", "in/own")] == ["1", "5"]


@pytest.mark.slow
async def test_get_skips_a_namesake_that_has_lost_its_file(site: Site) -> None:
    add = ["add", site.publish("single", {"twice": "1"}) + "twice", "--node", site.node.name, "--watch"]
    await site.run(*add)
    (site.node.downloads / "twice").unlink()
    await site.run(*add)
    assert (await site.run("get", "twice", "-O", "-")).out == "1"
    assert "(files missing" in (await site.run("rm", "twice", code=1)).err


async def test_get_takes_each_file_from_a_keeper_that_has_it(site: Site, tmp_path: Path) -> None:
    files = {"a": "1", "b": "2"}
    link = site.publish("halves", files)
    for node in (site.node, site.other):
        await site.run("add", "-r", link, "--deliver-to", node.name, "--watch")
    (site.node.downloads / "halves/a").unlink()
    (site.other.downloads / "halves/b").unlink()
    await site.run("get", "halves", "-O", str(tmp_path))
    assert content(tmp_path / "halves") == files


async def test_verify_names_only_the_damaged_files_of_a_group(site: Site) -> None:
    await site.run(
        "add",
        "-r",
        site.publish("checked", {"good": "1", "bad": "2", "lost": "4"}),
        "--node",
        site.node.name,
        "--watch",
    )
    assert "1 download: 1 intact." in (await site.run("verify", "checked")).err
    (site.node.downloads / "checked/bad").write_text("3")
    (site.node.downloads / "checked/lost").unlink()
    report = (await site.run("verify", "checked", code=1)).out
    assert "checked/bad" in report and "checked/lost" in report and "good" not in report


async def test_sync_reports_changes_and_replaces_on_request(site: Site) -> None:
    link = site.publish("notes", {"edited": "1", "deleted": "2"})
    os.utime(site.root / "notes/edited", (1e9, 1e9))
    await site.run("add", "-r", link, "--watch")
    site.publish("notes", {"edited": "11", "added": "3"})
    (site.root / "notes/deleted").unlink()

    report = (await site.run("sync", "notes", "--dry-run")).out
    assert report.split()[:6] == ["new", "added", "changed", "edited", "gone", "deleted"] and "--replace" in report
    result = json.loads((await site.run("sync", "notes", "--replace", "--watch", "-o", "json")).out)
    assert content(site.node.downloads / "notes") == {"edited": "11", "added": "3", "deleted": "2"}
    assert (result["task"]["status"], result["changes"]["new"]["paths"]) == ("completed", ["added"])
    assert "\n1 gone (1 B), 2 unchanged." in (await site.run("add", "-r", link)).out


async def test_link_to_a_folder_is_offered(site: Site) -> None:
    link, page = site.publish("offered", {"a": "1"}), site.publish("page", {"index.html": "<p>Hello"})
    ran = await site.run("add", link, page, "--paused", "-o", "json", code=1)
    assert "again with `--recursive`" in ran.err and ran.err.count(link) == 1
    assert [task["urls"] for task in json.loads(ran.out)] == [[page]]
    await site.run("add", link, "--out", "offered.html", "--watch")

    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, b"y\n")
        process = await launch("add", link, "--watch", url=site.node.address, stdin=terminal)
        _, err = await process.communicate()
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert b"[y/N]" in err and content(site.node.downloads / "offered") == {"a": "1"}


@pytest.mark.slow
async def test_delete_spares_a_group_that_was_not_part_of_the_question(site: Site) -> None:
    link = site.publish("spared", {"a": (slow := "1" * 1_000_000), "single": "3"})
    await site.run("add", f"{link}single", "--node", site.other.name, "--watch")
    places = ["--node", site.other.name, "--deliver-to", site.node.name]
    await site.run("add", "--as-folder", "spared", f"{link}a", *places, "--option", "max-download-limit=1K")

    async def is_running() -> bool:
        return bool((await site.node.get("/tasks?name=spared&status=downloading"))[1])

    await until(is_running, "the group to run on a node that doesn't keep it")
    keyboard, terminal = pty.openpty()
    try:
        selection = ["--node", site.other.name, "--search", "spared"]
        process = await launch("rm", "--data", *selection, url=site.node.address, stdin=terminal)
        assert process.stderr and b"Remove 1 download " in await process.stderr.readuntil(b"[y/N]")
        await site.run("edit", "spared", "--option", "max-download-limit=")
        await site.run("watch", "spared")
        await site.run("copy", "spared", "--to", site.other.name)  # now the filter selects all of it
        await site.run("watch", "spared")
        os.write(keyboard, b"y\n")
        out, _ = await process.communicate()
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert (process.returncode, out) == (1, b"1 download removed.\n")
    assert content(site.node.downloads / "spared") == {"a": slow}


@pytest.mark.slow
async def test_named_list_fails_with_one_file_and_is_retried(site: Site, tmp_path: Path) -> None:
    link = site.publish("links", {"a": "1"})
    ran = await site.run("add", "--as-folder", "papers", f"{link}a", "-i", "-", "--watch", stdin=f"{link}b", code=1)
    assert "retry" in ran.err
    [failed] = (await site.run("show", "papers", "--files", "failed")).out.splitlines()
    assert "papers/b" in failed and "404" in failed
    assert "papers/b" in (await site.run("get", "papers", "-O", str(tmp_path), code=1)).err
    assert content(tmp_path / "papers") == {"a": "1"}
    refused = await site.run("rm", "--data", "--status", "failed", "--search", "papers", code=1)
    assert "0 downloads removed" in refused.out, "there is nothing to confirm"
    site.publish("links", {"b": "2"})
    await site.run("retry", "papers")
    await site.run("watch", "papers")
    assert content(site.node.downloads / "papers") == {"a": "1", "b": "2"}


async def test_group_completes_without_its_excluded_files(site: Site) -> None:
    link = site.publish("dead", {"a": "1"})
    for name in ("mended", "broken"):
        await site.node.post("/groups", {"text": f"{link}a\n{link}b", "name": name})
    advice = (await site.run("watch", "mended", code=1)).out.rpartition("`ariacluster ")[2].partition("`")[0]
    command = advice.replace("PATTERN", "b")
    assert "1 left out" in (await site.run(*command.split(), "--watch")).out
    await site.run("watch", "broken", code=1)


async def test_link_added_for_another_node_says_that_it_gets_the_folder(site: Site) -> None:
    add = ["add", "-r", site.publish("both", {"a": "1"})]
    await site.run(*add, "--watch")
    for option in ("--dry-run", "--watch"):
        report = (await site.run(*add, "--deliver-to", site.other.name, option)).out
        assert f"also goes to {site.other.name}" in report and "Nothing new" not in report
    assert content(site.node.downloads / "both") == content(site.other.downloads / "both") == {"a": "1"}


async def test_dry_run_of_sync_says_that_files_do_not_fit(site: Site, tmp_path: Path) -> None:
    site.publish("grown", {"a": "1"})
    async with folder_server("nginx", site.root, tmp_path) as url:
        assert "for torrents" in (await site.run("add", "-r", f"{url}/grown/", "--choose-files", code=1)).err
        await site.node.post("/groups", {"url": f"{url}/grown/", "defaults": {"paused": True}})
        site.publish("grown", {"huge": ""})
        os.truncate(site.root / "grown/huge", 10**13)
        ran = await site.run("sync", "grown", "--dry-run", code=1)
    assert "huge" in ran.out and "--force" in ran.err


async def test_name_never_selects_a_group_by_chance(site: Site) -> None:
    for name, folder in (("lookalike", "a"), ("lookalike", "b"), ("a" * 16, "")):
        body = {"text": f"{site.url}/x", "name": name, "defaults": {"dir": folder, "paused": True}}
        assert (await site.node.post("/groups", body))[0] == 200
    assert "matches 2 downloads" in (await site.run("rm", "lookalike", code=1)).err
    await site.run("show", "a" * 16, code=1)
    assert "Did you mean lookalike?" in (await site.run("show", "lookalik", code=1)).err


async def test_links_of_files_get_the_saved_token(site: Site, tmp_path: Path) -> None:
    (tmp_path / "token").write_text(TOKEN.removeprefix("Bearer ") + "\n")
    async with salted_hub("org/files", {"a/one.bin": b"1", "two.bin": b"2", "three.bin": b"3"}) as served:
        served.is_gated = True
        environ = {"HF_TOKEN_PATH": str(tmp_path / "token"), "HF_ENDPOINT": served.site.url}
        page = "https://huggingface.co/org/files/blob/main"
        await site.run("add", "--watch", "--dir", "D", f"{page}/a/one.bin", code=0, stdin="", **environ)
        assert unsalted_files_in(site.node.downloads / "D") == {"one.bin": b"1"}
        links = f"{page}/two.bin\nhf.co/org/files/resolve/main/three.bin\n"
        add_here = ["add", "--watch", "--node", site.node.name]
        await site.run(*add_here, "-i", "-", code=0, stdin=links, **environ)
        await site.run(*add_here, "hf://org/files/two.bin", "-O", "2.bin", code=0, stdin="", **environ)
        await site.run("add", "--watch", "hf://org/files/a", "-O", "named", code=0, stdin="", **environ)
        ran = await site.run("add", "--dry-run", f"{page}/two.bin", "-O", "dry.bin", code=0, stdin="", **environ)
        assert "dry.bin" in ran.out and (await site.node.get("/tasks?name=dry.bin"))[1] == []
    paths = ["two.bin", "three.bin", "2.bin", "named/one.bin"]
    assert [(site.node.downloads / path).read_bytes() for path in paths] == list(map(salted, [b"2", b"3", b"2", b"1"]))


async def test_parts_of_a_split_file_are_added_once_and_land_in_one_folder(site: Site) -> None:
    parts = {f"m-0000{number}-of-00003.gguf": b"%d" % number for number in (1, 2, 3)}
    async with salted_hub("org/parts", parts | {"mmproj.gguf": b"p"}) as served:
        links = [f"hf.co/org/parts/resolve/main/{name}" for name in [*list(parts)[:2], "mmproj.gguf"]]
        ran = await site.run("add", "-o", "json", "--dir", "parts", *links, HF_ENDPOINT=served.site.url)
        assert [task["name"] for task in json.loads(ran.out)] == [*parts, "mmproj.gguf"]
        await site.run("add", "--watch", "--dir", "parts", *links, HF_ENDPOINT=served.site.url)
    assert unsalted_files_in(site.node.downloads / "parts") == parts | {"mmproj.gguf": b"p"}


async def test_named_list_refuses_a_token_that_it_would_ignore(site: Site) -> None:
    ran = await site.run("add", "--as-folder", "g", f"{site.url}/a", "--hf-token", "secret", code=2)
    assert "--header" in ran.err


async def test_mirror_of_the_cluster_is_recognized_but_gets_no_saved_token(site: Site, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret")
    async with salted_hub("org/public", {"a.bin": b"1"}) as served:
        await site.run("settings", f"hf_endpoint={served.site.url}")
        page = f"{served.site.url}/org/public/blob/main/a.bin"
        try:
            await site.run("add", "--watch", "hf://org/public", page, HF_TOKEN_PATH=str(tmp_path / "token"))
            _, task = await site.node.post("/tasks", {"url": page, "paused": True, "force": True})
        finally:
            await site.run("settings", "hf_endpoint=")
    assert all((site.node.downloads / path).exists() for path in ("public/a.bin", "a.bin"))
    assert (await site.run("get", "org/public/a.bin", "-O", "-")).out == salted(b"1").decode()
    assert task["urls"] == [page.replace("/blob/", "/resolve/")]
    assert not any("Authorization" in request.headers for request in served.site.requests)


async def test_token_of_the_environment_goes_only_to_the_users_hub(site: Site) -> None:
    tokens: set[str | None] = set()

    async def serve(request: web.Request) -> web.Response:
        tokens.add(request.headers.get("Authorization"))
        tree = [{"type": "file", "path": "huge" + "\u0301" * 9, "oid": "b" * 40, "size": 2**41}]
        return web.json_response(tree if "/tree/" in request.path else {"sha": "a" * 40})

    async def preview(*arguments: str, **environ: str) -> Ran:
        tokens.clear()
        return await site.run("add", "--dry-run", *arguments, code=1, stdin="", HF_TOKEN="secret", **environ)

    app = web.Application()
    app.router.add_get("/{path:.*}", serve)
    async with TestServer(app) as server:
        hub = f"http://127.0.0.1:{server.port}"
        ran = await preview("hf://org/model", HF_ENDPOINT=hub)
        assert tokens == {"Bearer secret"} and "The files need" in ran.err
        assert "huge" in ran.out and "\u0301" * 5 not in ran.out
        await preview(f"{hub}/folder/")
        assert tokens == {None}
        await site.run("settings", f"hf_endpoint={hub}")
        for arguments in (["hf://org/model"], ["https://huggingface.co/org/model", "--hf-token", "given"]):
            assert f"--hf-endpoint {hub}" in " ".join((await preview(*arguments)).err.split()) and not tokens
        await preview("hf://org/model", "--hf-token", "given", "--hf-endpoint", hub)
        assert tokens == {"Bearer given"}


async def test_interval_is_set_shown_and_turned_off(site: Site) -> None:
    link = site.publish("daily", {"a.txt": "1"})
    await site.run("add", link, "--every", "1d", "--replace", "--watch")
    shown = (await site.run("show", "daily")).out
    assert "every 1 d, replaces changed files" in shown
    assert "next check" in shown
    await site.run("add", site.publish("weekly", {"a.txt": "1"}), "--every", "7d", "--paused")
    asked = await site.run("rm", "--search", "weekly", code=1)
    assert "ends the automatic sync (`--every`) of weekly." in asked.out + asked.err
    assert "no longer synced: weekly." in (await site.run("rm", "--search", "weekly", "--yes")).err
    await site.run("edit", "daily", "--every", "off")
    assert "next check" not in (await site.run("show", "daily")).out
    assert "Only a folder or model" in (await site.run("add", f"{link}a.txt", "--every", "1d", code=1)).err
