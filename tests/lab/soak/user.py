"""The workload: a user who adds, pauses, copies, moves, syncs and deletes downloads through any node."""

import asyncio
import random
from typing import Any

from tests.lab.host import LanOrigin

from .cluster import POLL_S, Cluster
from .judge import Download, Task, holders, locations, read_disk

_SIZES = {(1, 400_000): 70, (400_000, 4_000_000): 22, (4_000_000, 16_000_000): 8}
"""Ranges of bytes, and their percentage of the single files."""

_GROUP_SIZES = {(1, 20_000): 45, (20_000, 500_000): 45, (4_200_000, 5_000_000): 10}
"""The same for the files of a group. The node fetches up to 4 MiB itself."""

_RATE = 1_000_000
"""Bytes per second and connection, so that faults hit running downloads."""

_DRAINED_PAUSE_S = 5.0
"""Seconds until the user adds a link again on a host that was drained."""

_DELETED_ONLY_HERE = "stay, because this node can't reach the cluster"
"""Part of the answer of a node without a leader that has deleted only its own copy."""


class User:
    """`downloads` has those that the cluster has accepted, until they are deleted."""

    def __init__(self, cluster: Cluster, origin: LanOrigin) -> None:
        self._cluster = cluster
        self._origin = origin
        self._names = [host.name for host in cluster.hosts]
        self._waiting: dict[str, asyncio.Future[Task]] = {}
        self.downloads: list[Download] = []
        self.completed = 0

    async def watch(self, during: asyncio.Task[None]) -> None:
        """Notice completed downloads. Any node counts, even one that is cut off."""
        while not during.done():
            for task in await self._cluster.tasks(fresh=False):
                if task["status"] == "completed":
                    waiter = self._waiting.pop(task["id"], None)
                    if waiter and not waiter.done():
                        waiter.set_result(task)
            await asyncio.sleep(POLL_S)

    async def download(self, number: int, choice: random.Random) -> None:
        """Add a download, perhaps interfere with it, and check the disks as soon as it is said to be completed."""
        target, other = choice.sample(self._names, 2)
        wishes: list[dict[str, Any]] = [
            {},
            {},
            {"deliver_to": target},
            {"deliver_to": target},
            {"copies": 2},
            {"copies": "all"},
        ]
        wish = choice.choice(wishes)
        add = self._add_group if choice.random() < 0.2 else self._add_file
        download = await add(number, choice, wish | {"max_attempts": 100})
        self._cluster.log(f"{download.name} is {download.id}")
        self.downloads.append(download)
        if "deliver_to" in wish:
            download.targets = {target}
        if "copies" in wish:
            download.copies = 2 if wish["copies"] == 2 else len(self._names)
            download.excused = set(self._names)  # the replacement of a lost node keeps its copy

        action = choice.choice(["delete", "pause", "hand off", "copy", "move", "verify", "wait", "wait"])
        moved_to = []
        if action == "delete":
            await asyncio.sleep(choice.uniform(0, 3))
            await self.delete(download)
            return
        if download.bad_file:
            await self._exclude_bad_file(download)
        if action == "pause":
            await self._act(download, "pause")
            await asyncio.sleep(choice.uniform(0, 3))
            await self._act(download, "resume")
        if action == "hand off" and not download.targets:
            await asyncio.sleep(choice.uniform(0, 3))
            await self._act(download, "move", {"node": other})
            moved_to = [other]
        await self._check_completion(download, moved_to)
        if action == "verify":
            await self._act(download, "verify")
        if action in ("copy", "move") and "copies" not in wish:
            await self._transfer(download, action, other)
        elif download.folder and "copies" not in wish and choice.random() < 0.5:
            await self._add_keeper(download, other)
        if download.folder and choice.random() < 0.5:
            await self._update(download, choice)

    async def delete(self, download: Download) -> None:
        """Delete a download everywhere. If a node without a leader may have spared other copies, ask the cluster again."""
        await self._synced(download)
        path = f"/tasks/{download.id}"
        # A repeated request may find the task gone.
        answer = await self._cluster.request("DELETE", f"{path}?data=true", ignore=[404])
        if answer is None or _DELETED_ONLY_HERE in answer["message"]:
            while await self._cluster.request("GET", f"{path}?fresh=true", ignore=[404]):
                await self._cluster.request("DELETE", f"{path}?data=true", ignore=[404])
                await asyncio.sleep(POLL_S)
        self.downloads.remove(download)

    async def _add_file(self, number: int, choice: random.Random, fields: dict[str, Any]) -> Download:
        [sizes] = choice.choices(list(_SIZES), list(_SIZES.values()))
        name = f"file{number}"
        url = self._origin.url(f"/bytes/{choice.randint(*sizes)}/{name}", rate=_RATE)
        task = await self._cluster.request("POST", "/tasks", {"url": url, **fields}, key=name)
        return Download(name, {name: self._origin.sha256(url)}, task["id"])

    async def _add_group(self, number: int, choice: random.Random, fields: dict[str, Any]) -> Download:
        name, host = f"group{number}", choice.choice(self._cluster.hosts)
        [sizes] = choice.choices(list(_GROUP_SIZES), list(_GROUP_SIZES.values()))
        size = choice.randint(*sizes)
        group = Download(name, {}, folder=f"/bytes/{size}/{name}/")
        if choice.random() < 0.25:
            group.bad_file = "bad"
            self._origin.expire(group.folder + group.bad_file, to="/missing")
        count = choice.randint(2, max(2, min(60, 4_000_000 // size)))
        url = self._publish(group, [f"part{index}" for index in range(count)])
        result = await self._cluster.request("POST", "/groups", {"url": url, "defaults": fields}, via=host)
        group.id, group.targets = result["task"]["id"], {result["task"]["deliver_to_name"]}
        return group

    def _publish(self, group: Download, files: list[str]) -> str:
        """List these files in the group's folder as nginx does, expect them on its keepers, and return its link."""
        group.digests = {f"{group.name}/{file}": self._origin.sha256(group.folder + file) for file in files}
        lines = (
            f'<a href="{file}">{file}</a>    01-Jan-2024 00:00    {len(self._origin.body(group.folder + file))}\n'
            for file in filter(None, [*files, group.bad_file])
        )
        return self._origin.put(group.folder, f"<pre>{''.join(lines)}</pre>".encode(), "text/html")

    async def _exclude_bad_file(self, group: Download) -> None:
        task = await self._synced(group, "failed")
        disks = {
            host.name: await asyncio.to_thread(read_disk, host.downloads, group.name) for host in self._cluster.hosts
        }
        assert holders(group, disks), f"{group.name} ({group.id}) has failed without its good files: {task['reason']}"
        await self._sync(group, {"exclude": [group.bad_file]})

    async def _add_keeper(self, group: Download, keeper: str) -> None:
        """Add the link again on another host. A drained host names another keeper, so the user then tries again."""
        # Without the exclusion, the request would ask for the bad file again.
        body = {"url": self._origin.url(group.folder), "exclude": [group.bad_file] if group.bad_file else []}
        host = self._cluster.lab.host(keeper)
        while True:
            await self._synced(group, "completed")
            result = await self._cluster.request("POST", "/groups", body, via=host, ignore=[409])
            if result is None:
                return
            task = result["task"]
            if task["id"] != group.id:  # Without a leader, the host has started a download of its own.
                self.downloads.append(twin := Download(group.name, {}, task["id"]))
                await self.delete(twin)
                return
            [target] = [node["name"] for node in task["group"]["keepers"] if node["id"] == result["target"]]
            group.targets.add(target)
            group.copies = len(group.targets)
            if target == keeper:
                return
            await asyncio.sleep(_DRAINED_PAUSE_S)

    async def _update(self, group: Download, choice: random.Random) -> None:
        """Change one file of the source and add another. The end of the round shows whether all keepers have got both."""
        files = [path.partition("/")[2] for path in group.digests]
        changed = group.folder + choice.choice(files)
        self._origin.put(changed, choice.randbytes(1001 if len(self._origin.body(changed)) == 1000 else 1000))
        self._publish(group, [*files, "new"])
        await self._sync(group, {"replace": True})

    async def _sync(self, group: Download, body: dict[str, Any]) -> None:
        while True:
            await self._synced(group)
            if await self._cluster.request("POST", f"/groups/{group.id}/sync", body, ignore=[404, 409]):
                return
            await asyncio.sleep(POLL_S)

    async def _check_completion(self, download: Download, moved_to: list[str]) -> None:
        self._waiting[download.id] = asyncio.get_running_loop().create_future()
        task = await self._waiting[download.id]
        label = f"{download.name} ({download.id}) is completed"
        self._cluster.log(f"{label} on {locations(task)}")
        # A group doesn't wait for a keeper that is lost or drained, if another one has its files.
        expected = download.targets if download.targets and not download.folder else locations(task)
        # The destination of a move comes last, because the files may go there while we are looking.
        hosts = [self._cluster.lab.host(name) for name in (*expected, *moved_to)]
        disks = {host.name: await asyncio.to_thread(read_disk, host.downloads, download.name) for host in hosts}
        assert holders(download, disks), f"{label}, but not intact on {list(disks)}"
        self.completed += 1

    async def _transfer(self, download: Download, action: str, destination: str) -> None:
        task = await self._synced(download, "completed")
        source = min(download.targets or locations(task))
        if source != destination:
            await self._act(download, action, {"node": destination} | ({"from": source} if action == "move" else {}))
            download.targets = {destination} if action == "move" else {source, destination}
            download.copies = len(download.targets)

    async def _act(self, download: Download, action: str, body: Any = None) -> None:
        """Request an action. It may come too late, or for the second time, so only the disks tell whether it has worked."""
        await self._synced(download)
        await self._cluster.request("POST", f"/tasks/{download.id}/{action}", body, ignore=[409])

    async def _synced(self, download: Download, status: str | None = None) -> Task:
        """Wait until the leader has the task, perhaps with this status. A standalone node may have accepted or finished it."""
        while True:
            task: Task | None = await self._cluster.request("GET", f"/tasks/{download.id}?fresh=true", ignore=[404])
            if task and not task["unsynced"] and status in (None, task["status"]):
                return task
            await asyncio.sleep(POLL_S)
