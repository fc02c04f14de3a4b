"""A move leaves exactly one copy, and takes nothing that is the user's."""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.integration.files.steps import (
    SHARED_NODES,
    add_metalink,
    ask,
    completed,
    download,
    edit,
    gone,
    holders,
    read,
    restart,
    rot,
    stored_on,
    user_files,
    verify,
)
from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster
from tests.support.servers.origin import Origin
from tests.support.waiting import until

pytestmark = SHARED_NODES


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """Three nodes. The first two share their download folder."""
    work = tmp_path_factory.mktemp("moves")
    (work / "node1" / "downloads").mkdir(parents=True)
    (work / "node2").mkdir()
    (work / "node2" / "downloads").symlink_to(work / "node1" / "downloads")
    async with nodes.cluster(work, 3) as made:
        await ask(made.nodes[0], "PATCH", "/settings", {"retry_delay": 0.2, "max_retry_delay": 1})
        yield made


async def test_moves_within_out_of_and_into_a_shared_folder_leave_one_file(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await download(a, web.put("/file", b"content"), dir="travels")

    def is_only_at_target() -> bool:
        there, elsewhere = (user_files(node.downloads / "travels") for node in (target, a if target is c else c))
        return (there, elsewhere) == ({"file": b"content"}, {})

    for target in (b, c, b, a):
        status, answer = await a.post(f"/tasks/{task['id']}/move", {"node": target.name})
        assert status == 200 or (status == 409 and target.name in holders(task)), answer
        task = await stored_on(task, *([c] if target is c else [a, b]))
        await until(is_only_at_target, "there is one file")
        assert await read(target, f"/tasks/{task['id']}/files/1") == (200, b"content")


async def test_edited_and_added_files_stay_after_a_move(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    files = {"album/edited": b"first song", "album/untouched": b"second song"}
    task = await completed(a, await add_metalink(c, web, files, dir="left"))
    await ask(a, "POST", f"/tasks/{task['id']}/copy", {"node": a.name})
    await stored_on(task, a, b, c)
    album = c.downloads / "left" / "album"
    (album / "added").write_bytes(b"cover")
    mine = {"added": b"cover", "edited": edit(album / "edited")}
    await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": a.name, "from": c.name})
    await gone(album / "untouched")
    assert user_files(album) == mine
    assert user_files(a.downloads / "left") == files


async def test_move_survives_kills_of_receiver_and_sender(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    url = web.url("/bytes/6000000/large")
    task, content = await download(a, url, dir="killed", options={"split": "1"}), web.body(url)
    for sender in (a, b):
        await ask(a, "PATCH", f"/nodes/{sender.name}", {"upload_limit": 300_000})
    await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": c.name})

    def has_part() -> bool:
        return any(part[:1000] == content[:1000] for part in files_in(c.downloads).values())

    for victims in ([c], [a, b]):
        await until(has_part, "a part has arrived")
        for victim in victims:
            await victim.kill()
        assert [user_files(node.downloads / "killed") for node in (a, c)] == [{"large": content}, {}]
        await restart(cluster, *victims)
    for sender in (a, b):
        await ask(a, "PATCH", f"/nodes/{sender.name}", {"upload_limit": 0})
    await stored_on(task, c)
    await gone(a.downloads / "killed" / "large")
    assert (user_files(c.downloads / "killed"), web.served["/bytes/6000000/large"]) == (
        {"large": content},
        len(content),
    )


async def test_damage_that_one_node_finds_is_known_to_all_in_its_folder(cluster: Cluster, web: Origin) -> None:
    a = cluster.nodes[0]
    task = await download(a, web.put("/rotten", b"content"))
    await rot(a, task, a.downloads / "rotten")
    assert not holders(await verify(a, task))
    assert [(await read(node, f"/tasks/{task['id']}/files/1"))[0] for node in cluster.nodes] == [409] * 3


async def test_move_reads_the_copy_that_is_there_already(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await download(a, web.put("/reread", b"content"), dir="reread")
    await ask(a, "POST", f"/tasks/{task['id']}/copy", {"node": c.name})
    await stored_on(task, a, b, c)
    rotten = await rot(a, task, c.downloads / "reread/reread")
    await ask(a, "POST", f"/tasks/{task['id']}/move", {"node": c.name, "from": a.name})
    await gone(a.downloads / "reread/reread")
    assert user_files(c.downloads / "reread") == {"reread": rotten, "reread.1": b"content"}
