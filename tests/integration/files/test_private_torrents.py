"""Users get a tracker's words, and a private torrent keeps its passkey and its trackers, with real nodes."""

import gzip
import json
import re
from base64 import b64encode
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from aiohttp import web

from tests.integration.files.steps import SHARED_NODES, ask, completed, task_when
from tests.integration.files.test_announces import PASSKEY, upload, write_content
from tests.integration.files.test_seeding import call
from tests.support import cli
from tests.support.bencoding import bencode
from tests.support.nodes import Cluster, Node
from tests.support.servers.libtorrent_peer import libtorrent_peer
from tests.support.servers.origin import Origin
from tests.support.servers.torrent import make_torrent, tracker
from tests.support.waiting import until

pytestmark = SHARED_NODES

NEW_PASSKEY = PASSKEY[::-1]
RESET = bencode({"failure reason": f"Passkey {PASSKEY} was reset"})
SAYS_RESET = "The tracker 127.0.0.1 says: Passkey *** was reset"


async def says(node: Node, task: Any, words: str) -> Any:
    return await task_when(node, task, lambda found: words in found["reason"], f"it says “{words}”")


async def test_reset_passkey_is_explained_and_replaced(cluster: Cluster, tmp_path: Path) -> None:
    (node, other, _), content = cluster.nodes, write_content(tmp_path / "seed", 100_000)
    async with tracker() as private, tracker() as public:
        private.answers[PASSKEY] = lambda: web.Response(body=RESET)
        old, new = (make_torrent(content, private.announce_with(key), private=True) for key in (PASSKEY, NEW_PASSKEY))
        task = await upload(node, old, node=node.name, options={"bt-tracker": public.announce})
        assert (await says(other, task, "reset"))["reason"] == SAYS_RESET
        assert SAYS_RESET in " ".join((await cli.ariacluster("ls", url=other.address)).out.split())
        assert (await other.post("/tasks", {"torrent": b64encode(old.data).decode()}))[0] == 409

        status, same = await other.post("/tasks", {"torrent": b64encode(new.data).decode()})
        assert (status, same["id"], same["reason_code"]) == (200, task["id"], "tracker.replaced")
        await until(lambda: private.events(NEW_PASSKEY), "it uses the new passkey")
        await task_when(other, task, lambda found: "reset" not in found["reason"], "the words are gone")
        await ask(node, "DELETE", f"/tasks/{task['id']}")
    assert not public.announces


@pytest.mark.slow
@pytest.mark.parametrize(
    "answer",
    [{"body": RESET, "status": 403}, {"body": gzip.compress(RESET), "headers": {"Content-Encoding": "gzip"}}],
    ids=["status", "gzip"],
)
async def test_trackers_words_are_the_reason_of_a_failure(cluster: Cluster, tmp_path: Path, answer: Any) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private:
        private.answers[PASSKEY] = lambda: web.Response(**answer)
        torrent = make_torrent(content, private.announce_with(PASSKEY), private=True)
        task = await upload(node, torrent, max_attempts=1, options={"bt-stop-timeout": "3"})
        failed = await task_when(node, task, lambda found: found["status"] == "failed", "it has failed")
        assert SAYS_RESET in failed["error_message"]


@pytest.mark.slow
async def test_seed_shows_the_trackers_words(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private:
        ours, theirs = (make_torrent(content, private.announce_with(key), private=True) for key in (PASSKEY, "other"))
        async with libtorrent_peer(theirs, content.parent):
            task = await completed(node, await upload(node, ours, options={"seed-ratio": "0"}))
        private.answers[PASSKEY] = lambda: web.Response(body=RESET)
        await says(node, task, SAYS_RESET)
        assert SAYS_RESET in " ".join((await cli.ariacluster("show", task["id"], url=node.address)).out.split())
        assert SAYS_RESET in " ".join((await cli.ariacluster("ls", url=node.address)).out.split())

        new = tmp_path / "new.torrent"
        new.write_bytes(make_torrent(content, private.announce_with(NEW_PASSKEY), private=True).data)
        added = await cli.ariacluster("add", "--force", str(new), url=node.address)
        assert "now uses its new trackers" in " ".join(added.out.split())
        await until(lambda: private.events(NEW_PASSKEY), "it seeds with the new passkey")
        await ask(node, "DELETE", f"/tasks/{task['id']}")


@pytest.mark.slow
@pytest.mark.parametrize(("path", "key"), [("/torrent/77/download/{}", PASSKEY), ("/get/77/{}", "shortkey")])
async def test_link_to_private_torrent_is_hidden_and_a_new_one_replaces_the_trackers(
    cluster: Cluster, web: Origin, tmp_path: Path, path: str, key: str
) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private:
        old, new = (make_torrent(content, private.announce_with(one), private=True) for one in (key, NEW_PASSKEY))
        task = await ask(node, "POST", "/tasks", {"url": web.put(path.format(key), old.data), "node": node.name})
        await until(lambda: private.events(key), "it announces")
        shown = [await ask(node, "GET", one) for one in ("/tasks", "/history", f"/tasks/{task['id']}/live")]
        shown += [await call(node, "tellActive"), await call(node, "tellStopped", 0, 100)]
        shown += [await call(node, method, task["id"]) for method in ("tellStatus", "getFiles")]
        assert not re.findall(f".{{0,60}}{key}", json.dumps(shown))
        assert PASSKEY not in await node.process.text()

        again = await ask(node, "POST", "/tasks", {"url": web.put(path.format(NEW_PASSKEY), new.data)})
        await says(node, again, "now uses its new trackers")
        async with libtorrent_peer(make_torrent(content, private.announce, private=True), content.parent):
            await completed(node, task)
        assert private.events(key) == ["started", "stopped"]
        assert "completed" in private.events(NEW_PASSKEY)


@pytest.mark.slow
async def test_magnet_link_with_a_passkey_gets_no_added_tracker(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private, tracker() as appended, tracker() as added:
        torrent = make_torrent(content, private.announce_with(PASSKEY), private=True)
        magnet = f"{torrent.magnet}&tr={quote(appended.announce, safe='')}"
        create = {"url": magnet, "options": {"bt-tracker": added.announce, "bt-tracker-interval": "1"}}
        private.answers[PASSKEY] = lambda: web.Response(status=502)
        task = await ask(node, "POST", "/tasks", create)
        await says(node, task, "502")
        await until(lambda: len(private.announces) > 2, "it goes on announcing")
        await ask(node, "DELETE", f"/tasks/{task['id']}")
    assert not added.announces + appended.announces


@pytest.mark.slow
async def test_aria2_client_replaces_the_trackers_and_gets_aria2s_error(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private:
        old, new = (make_torrent(content, private.announce_with(key), private=True) for key in (PASSKEY, NEW_PASSKEY))
        first = await call(node, "addTorrent", b64encode(old.data).decode())
        await until(lambda: private.events(PASSKEY), "it announces")
        second = await call(node, "addTorrent", b64encode(new.data).decode())
        assert (await call(node, "tellStatus", second))["errorCode"] == "12"
        await until(lambda: private.events(NEW_PASSKEY), "it uses the new passkey")
        await call(node, "remove", first)


@pytest.mark.slow
async def test_file_of_another_site_replaces_the_trackers_only_by_force(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private, tracker() as public:
        task = await upload(node, make_torrent(content, private.announce_with(PASSKEY), private=True))
        copy = b64encode(
            make_torrent(
                content, public.announce_with(NEW_PASSKEY).replace("127.0.0.1", "localhost"), private=True
            ).data
        ).decode()
        assert (await call(node, "tellStatus", await call(node, "addTorrent", copy)))["errorCode"] == "12"
        assert (await node.post("/tasks", {"torrent": copy}))[0] == 409
        await until(lambda: private.events(PASSKEY), "it announces")
        assert not public.announces
        assert (await node.post("/tasks", {"torrent": copy, "force": True}))[1]["id"] == task["id"]
        await until(lambda: public.announces, "it uses the other tracker")
        await ask(node, "DELETE", f"/tasks/{task['id']}")


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"seed-ratio": "0"}], ids=["finished", "seeding"])
async def test_new_passkey_downloads_deleted_files_again(
    cluster: Cluster, tmp_path: Path, options: dict[str, str]
) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private:
        old, new = (make_torrent(content, private.announce_with(key), private=True) for key in (PASSKEY, NEW_PASSKEY))
        async with libtorrent_peer(make_torrent(content, private.announce, private=True), content.parent):
            first = await completed(node, await upload(node, old, node=node.name, options=options))
            await task_when(node, first, lambda found: found["seeding"] != "waiting", "it seeds if it should")
            (node.downloads / content.name).unlink()
            second = await completed(node, await upload(node, new, node=node.name))
        assert second["id"] != first["id"]
        assert (node.downloads / content.name).read_bytes() == content.read_bytes()
        assert (await ask(node, "GET", f"/tasks/{first['id']}"))["seeding"] is None


@pytest.mark.slow
async def test_torrent_that_seeds_from_a_moved_file_takes_a_new_passkey(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed", 100_000)
    async with tracker() as private:
        old, new = (make_torrent(content, private.announce_with(key), private=True) for key in (PASSKEY, NEW_PASSKEY))
        async with libtorrent_peer(make_torrent(content, private.announce, private=True), content.parent):
            task = await upload(node, old, node=node.name, options={"seed-ratio": "0"})
            await task_when(node, task, lambda found: found["seeding"] == "active", "it seeds")
        (node.downloads / content.name).rename(tmp_path / "library")
        status, same = await node.post("/tasks", {"torrent": b64encode(new.data).decode()})
        assert (status, same["id"]) == (200, task["id"])
        await until(lambda: private.events(NEW_PASSKEY), "it seeds with the new passkey")
        await ask(node, "DELETE", f"/tasks/{task['id']}")
