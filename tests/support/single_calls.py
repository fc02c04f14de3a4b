"""Single-item wrappers for the `…_all` methods of the ports. They raise returned errors."""

from msgspec.structs import replace

from ariacluster.domain.errors import Unavailable
from ariacluster_node.aria2.interface import Download, Downloader, Job
from ariacluster_node.storage.interface import DownloadStorage, PublishRequest, Receipt
from tests.support.waiting import until


async def add(downloader: Downloader, job: Job) -> None:
    [error] = await downloader.add_all([job])
    if error is not None:
        raise error


async def add_torrent(downloader: Downloader, job: Job) -> Download | None:
    """Add a job, and start the content of the torrent behind its link, as the worker does. Return the download if
    it has ended without one."""

    async def stopped() -> Download | None:
        download = (await downloader.poll())[job.gid]
        return None if download.status in ("active", "waiting") else download

    await add(downloader, job)
    download = await until(stopped, "the link has been fetched") if job.urls else None
    if download is None or download.fetched is None:
        return download
    await add(downloader, replace(job, linked_document=download.fetched.file))
    return None


async def remove(downloader: Downloader, gid: str) -> None:
    [error] = await downloader.remove_all([gid])
    if error is not None:
        raise error


async def publish(folders: DownloadStorage, task_id: str, attempt: int, dir: str) -> Receipt:
    [published] = await folders.publish_all([PublishRequest(task_id, attempt, dir)])
    if isinstance(published, Unavailable):
        raise published
    return published


async def discard(folders: DownloadStorage, task_id: str) -> None:
    [error] = await folders.discard_all([task_id])
    if error is not None:
        raise error
