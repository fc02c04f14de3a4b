"""The disk that gets a file decides its name and permissions, and the file keeps its number and time."""

import asyncio
import os
import random
import subprocess
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.files.steps import (
    LARGE,
    SHARED_NODES,
    add,
    add_metalink,
    ask,
    completed,
    copy,
    download,
    edit,
    gone,
    mounted,
    read,
    run,
    share,
    stored_on,
    task_when,
    user_files,
    verify,
)
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers import torrent
from tests.support.servers.libtorrent_peer import libtorrent_peer
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES

FILE_SYSTEMS = {
    "exfat": (("mkfs.exfat",), ("-t", "exfat-fuse", "-o", "loop")),
    "ntfs": (("mkntfs", "--force", "--fast"), ("-t", "ntfs-3g", "-o", "windows_names")),
}
"""How to make and to mount them. exFAT ignores case, and both refuse some characters."""

PLACES = {
    "exfat": ("node3", "."),
    "ntfs": ("node4", "."),
    "second exfat": ("node2", "exfat"),
    "second ntfs": ("node2", "ntfs"),
}
"""Node and mount point in its download folder."""

ALBUM = {
    name: random.Random(name).randbytes(40_000 - 1000 * number)
    for number, name in enumerate(
        sorted(
            [
                "README",
                "readme",
                "Part 2: Why?.mkv",
                "Part 2_ Why_.mkv",
                "CD/1",
                "cd/1",
                "Notes",
                "notes/1",
                "aux.txt",
                "etc./1",
            ]
        )
    )
}
"""Files of a torrent, in the order of their numbers."""


@asynccontextmanager
async def disk(kind: str, place: Path, image: Path) -> AsyncIterator[None]:
    make, options = FILE_SYSTEMS[kind]
    with image.open("wb") as file:
        file.truncate(8 * 2**30)  # sparse, and more than the space that a node keeps free
    if problem := await run(*make, image):
        pytest.skip(f"apt-get install exfat-fuse exfatprogs ntfs-3g: {problem}")
    async with mounted(place, *options, image):
        yield


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """A plain node, and three with the disks of `PLACES`. The second node has the umask 027."""
    work = tmp_path_factory.mktemp("disks")
    strict = ("sh", "-c", 'umask 027 && exec "$0" "$@"', str(nodes.PROGRAM))
    async with AsyncExitStack() as stack:
        for name, (node, folder) in PLACES.items():
            place = work / node / "downloads" / folder
            await stack.enter_async_context(disk(name.split()[-1], place, work / f"{name}.img"))
        yield await stack.enter_async_context(nodes.cluster(work, 4, programs=(None, strict)))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def album(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[dict[str, Any]]:
    """The request for a torrent of `ALBUM`."""
    work = tmp_path_factory.mktemp("album")
    for name, content in ALBUM.items():
        (work / "Album" / name).parent.mkdir(parents=True, exist_ok=True)
        (work / "Album" / name).write_bytes(content)
    async with torrent.swarm(work / "Album", work / "swarm") as swarm:
        yield {"torrent": b64encode(swarm.torrent.data).decode(), "force": True}


async def arrived(task: Any, node: Node) -> Any:
    return await stored_on(await completed(node, task), node)


async def check_album(task: Any, node: Node, folder: Path) -> None:
    """Check that each file is on the disk once, where the task says, and is served under its number."""
    task = await arrived(task, node)
    assert sorted(user_files(folder).values()) == sorted(ALBUM.values())
    listed = (await ask(node, "GET", f"/tasks/{task['id']}/files"))["files"]
    assert [file["path"] for file in listed] == [file["path"] for file in task["files"]]
    for file, content in zip(listed, ALBUM.values(), strict=True):
        assert (node.downloads / file["path"]).read_bytes() == content, file
        assert await read(node, f"/tasks/{task['id']}/files/{file['index']}") == (200, content)


async def delete(task: Any, node: Node, folder: Path) -> None:
    await ask(node, "DELETE", f"/tasks/{task['id']}?data=true")
    await until(lambda: not user_files(folder), "all files are deleted")


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_torrent_seeds_from_a_copy_only_on_a_disk_without_hard_links(
    cluster: Cluster, tmp_path: Path, place: str
) -> None:
    name, folder = PLACES[place]
    node = next(node for node in cluster.nodes if node.name == name)
    (content := tmp_path / "Part 2: Why?").mkdir()
    for file in ("a", "b?"):
        (content / file).write_bytes(os.urandom(400_000))
    async with torrent.swarm(content, tmp_path / "swarm") as swarm:
        create = {
            "torrent": b64encode(swarm.torrent.data).decode(),
            "node": name,
            "dir": f"{folder}/seeds".lstrip("./"),
        }
        task = await ask(node, "POST", "/tasks", create | {"options": {"seed-ratio": "0"}})
        task = await task_when(node, task, lambda found: found["seeding"] == "active", "it seeds")
        assert task["seeding_details"]["note_code"] == ("seeding.from_copy" if "exfat" in place else "")
        swarm.seeder.kill()
        async with libtorrent_peer(swarm.torrent, tmp_path / "peer") as peer:
            await until(lambda: peer.is_complete, "the peer has the files")
    await delete(task, node, node.downloads / create["dir"])
    assert not list(node.downloads.glob("**/.ariacluster/*/views/*"))


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_download_gets_names_that_the_disk_accepts(cluster: Cluster, album: dict[str, Any], place: str) -> None:
    node, folder = cluster.node(PLACES[place][0]), Path(PLACES[place][1], "downloaded")
    task = await ask(node, "POST", "/tasks", {**album, "node": node.name, "dir": str(folder)})
    await check_album(task, node, node.downloads / folder)
    await delete(task, node, node.downloads / folder)


@pytest.mark.parametrize("place", ["ntfs", "second exfat"])
async def test_delivery_gets_names_that_the_disk_accepts(cluster: Cluster, album: dict[str, Any], place: str) -> None:
    plain, node, folder = cluster.nodes[0], cluster.node(PLACES[place][0]), Path(PLACES[place][1], "delivered")
    task = await ask(node, "POST", "/tasks", {**album, "node": plain.name, "dir": str(folder), "deliver_to": node.name})
    await check_album(task, node, node.downloads / folder)

    await ask(node, "POST", f"/tasks/{task['id']}/move", {"node": plain.name})
    await stored_on(task, plain)
    assert user_files(plain.downloads / folder / "Album") == ALBUM, "a disk that can hold the names gets them back"
    await until(lambda: not user_files(node.downloads / folder), "the files have left")
    await delete(task, node, plain.downloads / folder)


@pytest.mark.parametrize("place", ["exfat", "second ntfs"])
async def test_folder_passes_through_a_disk_that_confuses_its_names(cluster: Cluster, web: Origin, place: str) -> None:
    plain, node, dir = cluster.nodes[0], cluster.node(PLACES[place][0]), Path(PLACES[place][1], f"group on {place}")
    url = web.put_folder(f"/{place.replace(' ', '-')}/Album/", ALBUM)
    defaults = {"node": node.name, "dir": str(dir), "deliver_to": node.name}
    task = await arrived((await ask(node, "POST", "/groups", {"url": url, "defaults": defaults}))["task"], node)
    assert sorted(user_files(node.downloads / dir).values()) == sorted(ALBUM.values())

    await ask(node, "POST", f"/tasks/{task['id']}/move", {"node": plain.name})
    await until(lambda: not user_files(node.downloads / dir), "the files have left")
    assert user_files(plain.downloads / dir / "Album") == ALBUM

    await ask(node, "POST", f"/tasks/{task['id']}/move", {"node": node.name})
    await until(lambda: not user_files(plain.downloads / dir), "the files have returned")
    assert sorted(user_files(node.downloads / dir).values()) == sorted(ALBUM.values())
    await delete(task, node, node.downloads / dir)


async def test_move_keeps_file_numbers_and_restores_names(cluster: Cluster, web: Origin) -> None:
    a, b, *_ = cluster.nodes
    files = {"film.mkv": b"pictures", "film.srt": b"subtitles"}
    (a.downloads / "films").mkdir()
    (a.downloads / "films" / "film.srt").write_bytes(b"my own")
    task = await completed(a, await add_metalink(a, web, files, dir="films"))
    links = [await share(a, task, file=number) for number in (1, 2)]
    assert [await read(b, link) for link in links] == [(200, b"pictures"), (200, b"subtitles")]

    await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": b.name})
    task = await stored_on(task, b)
    assert [await read(a, link) for link in links] == [(200, b"pictures"), (200, b"subtitles")]
    assert [file["path"] for file in task["files"]] == ["films/film.mkv", "films/film.srt"]
    assert user_files(b.downloads / "films") == files
    await until(
        lambda: user_files(a.downloads / "films") == {"film.srt": b"my own"},
        "a has only its own file",
    )


@pytest.mark.parametrize(("name", "folder"), [("node2", "dated"), PLACES["exfat"], PLACES["second ntfs"]])
async def test_delivered_file_keeps_its_time(cluster: Cluster, web: Origin, name: str, folder: str) -> None:
    node, seconds = cluster.node(name), 1_600_000_000
    url = web.url(f"/bytes/10/{name}-{folder}.old", modified=formatdate(seconds, usegmt=True))
    fields = {"options": {"remote-time": "true"}, "dir": str(Path(folder, "old")), "out": "old", "deliver_to": name}
    await arrived(await add(cluster.nodes[0], url, **fields), node)
    assert (node.downloads / folder / "old" / "old").stat().st_mtime == seconds


def permissions(path: Path) -> tuple[int, str, str]:
    acl = subprocess.run(["getfacl", "--omit-header", "--numeric", path], capture_output=True, text=True, check=True)
    return path.stat().st_gid, oct(path.stat().st_mode), acl.stdout


@pytest.mark.parametrize("way", ["download", "delivery"])
@pytest.mark.parametrize("rule", ["setgid", "acl"])
async def test_files_get_the_permissions_of_their_folder(cluster: Cluster, web: Origin, rule: str, way: str) -> None:
    node, other, *_ = cluster.nodes
    folder = node.downloads / f"{rule}-{way}"
    folder.mkdir()
    if rule == "setgid":
        os.chown(folder, -1, 4242)
        folder.chmod(0o2775)
    if problem := await run("setfacl", *(["-dm", "g:4242:rwx,o::-"] if rule == "acl" else ["-k"]), folder):
        pytest.skip(f"apt-get install acl: {problem}")
    (folder / "by hand").mkdir()
    (folder / "by hand" / "file").touch()

    downloader, fields = node if way == "download" else other, {"dir": folder.name, "deliver_to": node.name}
    single = await add(downloader, web.put(f"/{folder.name}", b"content"), out="single", **fields)
    several = await add_metalink(downloader, web, {"show/1/a": b"a", "show/b": b"b"}, **fields)
    for task in (single, several):
        await arrived(task, node)
    models = dict.fromkeys(("single", "show/1/a", "show/b"), "by hand/file") | dict.fromkeys(
        ("show", "show/1"), "by hand"
    )
    for name, model in models.items():
        found, expected = [await asyncio.to_thread(permissions, folder / one) for one in (name, model)]
        assert found == expected, name


async def test_empty_files_and_accented_names_arrive_with_the_umask_of_the_receiver(
    cluster: Cluster, web: Origin
) -> None:
    a, b, *_ = cluster.nodes
    files = {"Café/empty": b"", "Café/Größe é.txt": b"content"}
    await arrived(await add_metalink(a, web, files, dir="umask", deliver_to=b.name), b)
    await arrived(await add(a, web.put("/empty", b""), dir="umask", deliver_to=b.name), b)
    assert user_files(b.downloads / "umask") == files | {"empty": b""}
    modes = {(path.is_dir(), path.stat().st_mode & 0o777) for path in (b.downloads / "umask").rglob("*")}
    assert modes == {(True, 0o750), (False, 0o640)}


@pytest.mark.parametrize("place", ["ntfs", "second exfat"])
async def test_edit_that_keeps_the_time_is_noticed_on_every_disk(cluster: Cluster, web: Origin, place: str) -> None:
    """exFAT has no ctime."""
    a, node, dir = (
        cluster.nodes[0],
        cluster.node(PLACES[place][0]),
        f"{PLACES[place][1]}/edited {place}".removeprefix("./"),
    )
    url = web.put(f"/{place}/song".replace(" ", "-"), good := random.randbytes(50_000))
    task = await download(a, url, dir=dir)
    await copy(task, a, node)
    edited = edit(node.downloads / dir / "song", keep_time=True)
    await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": node.name})
    await gone(a.downloads / dir / "song")
    await task_when(node, task, lambda found: len(found["locations"]) == 1, "the move has ended")
    assert user_files(node.downloads / dir) == {"song": edited, "song.1": good}
    edited_too = edit(node.downloads / dir / "song.1", keep_time=True)
    assert (await read(node, f"/tasks/{task['id']}/files/1"))[0] == 409
    assert user_files(node.downloads / dir) == {"song": edited, "song.1": edited_too}


@pytest.mark.parametrize(
    ("first", "second", "is_renamed"),
    [("exfat/Films", "exfat/films", False), ("clips", "videos", False), ("shows", "shows", True)],
)
async def test_path_has_one_owner_however_it_is_spelled(
    cluster: Cluster, web: Origin, first: str, second: str, is_renamed: bool
) -> None:
    node, url = cluster.node("node2"), web.url("/bytes/1000/film", modified=formatdate(1_600_000_000, usegmt=True))
    fields: Any = {"options": {"remote-time": "true"}, "force": True}
    old = await download(node, url, dir=first, **fields)
    other = await download(node, url, dir=first, out="other", **fields)
    if is_renamed:
        (node.downloads / first).rename(node.downloads / "series")
    if not (node.downloads / second).exists():
        (node.downloads / second).symlink_to("series" if is_renamed else first)
    (node.downloads / first / "film").unlink()
    await download(node, url, dir=second, **fields)
    for task in (old, other):
        await ask(node, "DELETE", f"/tasks/{task['id']}?data=true")
    await gone(node.downloads / first / "other")
    assert os.listdir(node.downloads / first) == ["film"]


async def test_names_that_the_disk_keeps_apart_have_their_own_owners(cluster: Cluster, web: Origin) -> None:
    node, names = cluster.node("node3"), ["Maße.txt", "Masse.txt", "caf\u00e9", "cafe\u0301"]
    tasks = [await download(node, web.put(f"/{n}", name.encode()), out=name) for n, name in enumerate(names)]
    for task, name in zip(tasks, names, strict=True):
        assert await read(node, f"/tasks/{task['id']}/files/1") == (200, name.encode())


async def test_large_file_that_must_be_read_is_deleted_unless_it_was_edited(cluster: Cluster, web: Origin) -> None:
    node = cluster.node("node3")
    kept, deleted = [await download(node, web.url(f"/bytes/{LARGE}/{name}"), dir="large") for name in ("kept", "gone")]
    await verify(node, kept)
    edited = edit(node.downloads / "large/kept", keep_time=True)
    for task in (kept, deleted):
        await ask(node, "DELETE", f"/tasks/{task['id']}?data=true")
    await gone(node.downloads / "large/gone")
    # FUSE shows a deleted file under a hidden name until it is closed.
    await gone(*(node.downloads / "large").glob(".fuse_hidden*"))
    assert user_files(node.downloads / "large") == {"kept": edited}
