"""Passkeys in the paths of links: how they are stored and shown, also beside the nodes and tasks of version 0.1.0."""

import pytest
from msgspec.structs import replace

from ariacluster.credential_detection import redact_message, redact_url
from ariacluster.domain.errors import Conflict, Duplicate
from ariacluster.domain.task import name_of
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.requests import RelinkRequest, TaskCreate, TaskPatch
from ariacluster_node.state.commands import Register, Submit
from tests.support.fakes.site import FakeSite

KEY = "4f1c9a7e2b6d48c0a3e5f7190b2d4c68"
LINK = f"https://site/download.php/1/{KEY}/film.torrent"


@pytest.mark.parametrize("key", [KEY, "qWeRtYuIoPaSdFgHjKlZxCvBnM", "0a1b2c3d-1234-4abc-8def-0123456789ab"])
@pytest.mark.parametrize(
    "path",
    [
        "/download.php/1/{}/film.torrent",
        "/download.php/1/{}/Film.2020.1080p.x264",
        "/rssdownload.php/{}/1",
        "/{}/FILM.TORRENT?token=abc",
        "/torrent/download/1.{}",
        "/download/1/{}",
        "/~me/rss/{}/all.xml",
        "/feeds/{}",
        "/{}.atom",
    ],
)
async def test_passkey_is_stored_encrypted_and_never_shown(path: str, key: str) -> None:
    node, link = (await FakeSite.with_nodes("a")).nodes["a"], f"https://site{path.format(key)}"
    task_id = await node.submissions.submit(TaskCreate(url=link), None)
    await node.submissions.edit(task_id, TaskPatch(priority="high"))
    task = node.replica.state.tasks[task_id]
    assert key not in repr(task) + redact_message(f"{link} has failed")
    assert redact_url(task.spec.urls[0]) == redact_url(link)
    assert "~" not in name_of(task)
    assert node.submissions.request_of(task).urls == (link,)
    with pytest.raises(Duplicate):
        await node.submissions.submit(TaskCreate(url=link), None)


@pytest.mark.parametrize(
    "link",
    [
        f"https://site/torrents/{KEY}/film.mkv",
        f"https://site/blobs/{KEY}",
        f"https://site/owner/project/releases/download/2024/tool-{KEY}",
        "https://site/feeds/WeeklyGardeningPodcast.xml",
        "https://site/download/NightOfTheLivingDead/NightOfTheLivingDead_archive.torrent",
        "https://site/torrents/BigBuckBunny1080p60fps.torrent",
        "https://site/~christopher-johnson/debian-13.1.0-amd64-netinst.iso.torrent",
        f"https://site/download/{'1' * 20}/file",
    ],
)
async def test_other_paths_are_stored_as_they_are(link: str) -> None:
    node = (await FakeSite.with_nodes("a")).nodes["a"]
    task = node.replica.state.tasks[await node.submissions.submit(TaskCreate(url=link), None)]
    assert task.spec.urls == node.submissions.request_of(task).urls == (link,)


async def test_new_link_of_a_task_is_encrypted_too() -> None:
    node = (await FakeSite.with_nodes("a")).nodes["a"]
    task_id = await node.submissions.submit(TaskCreate(url="https://site/old.torrent"), None)
    await node.submissions.relink(node.replica.state.tasks[task_id], RelinkRequest(url=LINK), by_admin=True)
    assert KEY not in repr(node.replica.state.tasks[task_id])


async def test_link_that_an_older_version_has_stored_still_works_and_is_a_duplicate() -> None:
    site = await FakeSite.with_nodes("a")
    node = site.nodes["a"]
    await site.commit(Submit("0" * 16, TaskSpec(urls=(LINK,))))
    assert node.submissions.request_of(node.replica.state.tasks["0" * 16]).urls == (LINK,)
    with pytest.raises(Duplicate):
        await node.submissions.submit(TaskCreate(url=LINK), None)


async def test_passkey_is_refused_while_a_node_could_not_decrypt_it() -> None:
    site = await FakeSite.with_nodes("ab")
    node = site.nodes["a"]
    await site.commit(Register(replace(node.replica.state.members[site.nodes["b"].me.id], command_version=3)))
    with pytest.raises(Conflict, match="older version"):
        await node.submissions.submit(TaskCreate(url=LINK), None)
