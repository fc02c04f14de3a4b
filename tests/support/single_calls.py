"""Single-item wrappers for the `…_all` methods of the ports. They raise returned errors."""

from ariacluster.domain.errors import Unavailable
from ariacluster_node.aria2.interface import Downloader, Job
from ariacluster_node.storage.interface import DownloadStorage, PublishRequest, Receipt


async def add(downloader: Downloader, job: Job) -> None:
    [error] = await downloader.add_all([job])
    if error is not None:
        raise error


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
