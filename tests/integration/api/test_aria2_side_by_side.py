"""The same calls to a real aria2c and to a cluster, and the same answers. `DIFFERENCES` lists the exceptions."""

import asyncio
import base64
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.support import nodes, ports, processes
from tests.support.servers import torrent
from tests.support.servers.origin import Origin, serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

MISSING = "f" * 16
TORRENT = torrent.bencode(
    {
        "announce": "http://127.0.0.1:9/announce",
        "comment": "two files",
        "creation date": 1700000000,
        "info": {
            "name": "set",
            "piece length": 16384,
            "pieces": b"x" * 40,
            "files": [{"length": 20000, "path": ["a", "one.txt"]}, {"length": 5, "path": ["two.txt"]}],
        },
    }
)
METALINK = b"""<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="a.bin"><size>5</size>
<url>http://127.0.0.1:9/a.bin</url></file></metalink>"""


class Client:
    """Calls one server, and replaces what has to differ: GIDs, the download folder, session and speeds."""

    def __init__(self, session: aiohttp.ClientSession, url: str, folder: str) -> None:
        self._session = session
        self._url = url
        self.folder = folder
        self._names: dict[str, str] = {}
        self.answers: dict[str, Any] = {}

    async def raw(self, body: Any) -> tuple[int, Any]:
        async with self._session.post(f"{self._url}/jsonrpc", data=json.dumps(body).encode()) as response:
            return response.status, json.loads(await response.read())

    async def call(self, method: str, *parameters: Any) -> Any:
        """Return the result, None for an error."""
        _, answer = await self.raw({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters})
        return answer.get("result")

    async def record(self, label: str, method: str, *parameters: Any) -> Any:
        """Call and keep the answer under this label."""
        status, answer = await self.raw({"jsonrpc": "2.0", "id": label, "method": method, "params": parameters})
        assert label not in self.answers, label
        self.answers[label] = status, self._normalized(answer)
        return answer.get("result")

    def name(self, gid: str, name: str) -> str:
        self._names[gid] = name
        return gid

    def _normalized(self, answer: Any) -> Any:
        text = json.dumps(answer, sort_keys=True).replace(self.folder, "/downloads")
        for gid, name in self._names.items():
            text = text.replace(gid, name)
        return json.loads(re.sub(r'"[0-9a-f]{16}"', '"GID"', text), object_hook=_without_repeated_uris)


def _without_repeated_uris(value: dict[str, Any]) -> dict[str, Any]:
    """aria2 lists the URI of a file once for each connection."""
    if "uris" in value:
        value["uris"] = list({entry["uri"]: entry for entry in reversed(value["uris"])}.values())[::-1]
    return value


async def queue(client: Client, _: Origin) -> None:
    """Downloads that wait: nothing is transferred."""
    gids = []
    for number in range(4):
        gid = await client.record(f"add {number}", "aria2.addUri", [f"http://127.0.0.1:9/{number}"], {"pause": "true"})
        gids.append(client.name(gid, f"gid-{number}"))
    one, two, three, four = gids
    calls: list[tuple[Any, ...]] = [
        ("status of a paused one", "tellStatus", one),
        ("status with keys", "tellStatus", one, ["gid", "status", "unknown", "bitfield"]),
        ("status without known keys", "tellStatus", one, ["unknown"]),
        ("status by prefix", "tellStatus", one[:15], ["status"]),
        ("status by upper case", "tellStatus", one.upper(), ["status"]),
        ("invalid gid", "tellStatus", "xyz"),
        ("long gid", "tellStatus", "1" * 17),
        ("empty gid", "tellStatus", ""),
        ("unknown gid", "tellStatus", MISSING),
        ("gid of a wrong type", "tellStatus", 5),
        ("no gid", "tellStatus"),
        ("keys of a wrong type", "tellStatus", one, "status"),
        ("keys that are null", "tellStatus", one, None),
        ("waiting", "tellWaiting", 0, 10, ["gid"]),
        ("waiting from 1", "tellWaiting", 1, 2, ["gid"]),
        ("waiting from the end", "tellWaiting", -1, 3, ["gid"]),
        ("waiting far from the end", "tellWaiting", -3, 10, ["gid"]),
        ("waiting before the start", "tellWaiting", -9, 10, ["gid"]),
        ("waiting behind the end", "tellWaiting", 9, 10, ["gid"]),
        ("waiting less than 0", "tellWaiting", 0, -1),
        ("waiting without a number", "tellWaiting", 0),
        ("stopped", "tellStopped", -1, 10),
        ("active", "tellActive"),
        ("files", "getFiles", one),
        ("uris", "getUris", one),
        ("peers", "getPeers", one),
        ("servers", "getServers", one),
        ("move to the end", "changePosition", one, 0, "POS_END"),
        ("move forward", "changePosition", one, -1, "POS_CUR"),
        ("move to the start", "changePosition", one, -5, "POS_SET"),
        ("move by a wrong word", "changePosition", one, 0, "POS"),
        ("move unknown", "changePosition", MISSING, 0, "POS_SET"),
        ("order", "tellWaiting", 0, 10, ["gid"]),
        ("add a uri", "changeUri", one, 1, [], ["http://127.0.0.1:9/new", "x"]),
        ("replace a uri", "changeUri", one, 1, ["http://127.0.0.1:9/0", "http://no"], ["http://127.0.0.1:9/b"], 0),
        ("uris after", "getUris", one),
        ("uris of another file", "changeUri", one, 2, [], []),
        ("uris of file 0", "changeUri", one, 0, [], []),
        (
            "change options",
            "changeOption",
            two,
            {"max-download-limit": "10K", "split": "3", "header": ["A: b"], "x": "y"},
        ),
        ("change with a number", "changeOption", two, {"split": 4}),
        ("wrong option", "changeOption", two, {"split": "0"}),
        ("wrong word", "changeOption", two, {"continue": "maybe"}),
        ("options of unknown", "getOption", MISSING),
        ("pause again", "pause", one),
        ("unpause unknown", "unpause", MISSING),
        ("remove waiting", "remove", three),
        ("remove again", "remove", three),
        ("result of a waiting one", "removeDownloadResult", four),
        ("counts", "getGlobalStat"),
        ("no uri", "addUri", []),
        ("no list", "addUri", "http://x"),
        ("a path", "addUri", ["/etc/passwd"]),
        ("a file url", "addUri", ["file:///etc/passwd"]),
        ("negative position", "addUri", ["http://127.0.0.1:9/p"], {}, -1),
        ("position null", "addUri", ["http://127.0.0.1:9/p"], {}, None),
        ("wrong gid", "addUri", ["http://127.0.0.1:9/p"], {"gid": "x"}),
        ("known gid", "addUri", ["http://127.0.0.1:9/p"], {"gid": one}),
        ("options as a list", "addUri", ["http://127.0.0.1:9/p"], []),
        ("unknown method", "explode"),
        ("version", "getVersion"),
        ("save the session", "saveSession"),
        ("global options", "changeGlobalOption", {"max-overall-download-limit": "1M", "log": "/x", "y": "z"}),
        ("wrong global option", "changeGlobalOption", {"max-concurrent-downloads": "0"}),
        ("no global options", "changeGlobalOption"),
    ]
    for label, method, *parameters in calls:
        await client.record(label, f"aria2.{method}", *parameters)
    options = await client.call("aria2.getOption", two)
    client.answers["own options"] = {
        name: options.get(name) for name in ("max-download-limit", "split", "header", "gid")
    }
    client.answers["names of options"] = sorted(options)
    client.answers["names of global options"] = sorted(await client.call("aria2.getGlobalOption"))
    gid = await client.record("add in front", "aria2.addUri", ["http://127.0.0.1:9/p"], {"pause": "true"}, 0)
    client.name(gid, "gid-front")
    await client.record("order with it", "aria2.tellWaiting", 0, 10, ["gid"])


async def documents(client: Client, _: Origin) -> None:
    torrent_text, metalink_text = (base64.b64encode(data).decode() for data in (TORRENT, METALINK))
    paused = {"pause": "true"}
    gid = await client.record("add torrent", "aria2.addTorrent", torrent_text, [], paused | {"select-file": "2"})
    client.name(gid, "gid-torrent")
    await client.record("torrent", "aria2.tellStatus", gid)
    await client.record("files of a torrent", "aria2.getFiles", gid)
    await client.record("uris of a torrent", "aria2.getUris", gid)
    await client.record("peers of a torrent", "aria2.getPeers", gid)
    magnet = f"magnet:?xt=urn:btih:{'ab' * 20}&dn=some&tr=http%3A%2F%2F127.0.0.1%3A9%2Fannounce"
    gid = await client.record("add magnet", "aria2.addUri", [magnet], paused)
    client.name(gid, "gid-magnet")
    await client.record("magnet", "aria2.tellStatus", gid)
    [gid] = await client.record("add metalink", "aria2.addMetalink", metalink_text, paused)
    client.name(gid, "gid-metalink")
    await client.record("metalink", "aria2.tellStatus", gid)
    await client.record("no torrent", "aria2.addTorrent", "ZDM6")
    await client.record("no base64", "aria2.addTorrent", "x")
    await client.record("no metalink", "aria2.addMetalink", "PGE+PC9hPg==")
    await client.record("options in the place of uris", "aria2.addTorrent", torrent_text, {})


async def transfers(client: Client, web: Origin) -> None:
    async def wait_for(gid: str, wanted: str) -> None:
        async def reached() -> bool:
            known = await client.call("aria2.tellStatus", gid, ["status", "completedLength"])
            return bool(known["status"] == wanted and (wanted != "active" or int(known["completedLength"])))

        await until(reached, f"the download is {wanted}")

    slow = web.url("/bytes/5000000/slow.bin", rate=200_000)
    gid = client.name(await client.call("aria2.addUri", [slow], {"out": "x/slow.bin", "split": "1"}), "gid-slow")
    await wait_for(gid, "active")
    known = await client.call("aria2.tellStatus", gid)
    client.answers["active"] = {
        name: value if name in ("status", "totalLength", "numPieces", "pieceLength") else type(value).__name__
        for name, value in known.items()
    }
    await client.record("uris of an active one", "aria2.getUris", gid)
    await client.record("peers of an active one", "aria2.getPeers", gid)
    [servers] = await client.call("aria2.getServers", gid)
    client.answers["servers of an active one"] = [servers["index"], sorted(servers["servers"][0])]
    await client.record("position of an active one", "aria2.changePosition", gid, 0, "POS_SET")
    await client.record("result of an active one", "aria2.removeDownloadResult", gid)
    await client.record("pause", "aria2.forcePause", gid)
    await wait_for(gid, "paused")
    await client.record("unpause", "aria2.unpause", gid)
    await wait_for(gid, "active")
    await client.record("remove", "aria2.forceRemove", gid)
    await wait_for(gid, "removed")
    await client.record("removed", "aria2.tellStatus", gid, ["status", "errorCode", "errorMessage", "connections"])
    options = {"dir": f"{client.folder}/tv", "split": "1"}
    done = client.name(await client.call("aria2.addUri", [web.url("/bytes/3000000/f.bin")], options), "gid-done")
    await wait_for(done, "complete")
    await client.record("complete", "aria2.tellStatus", done)
    for method in ("getFiles", "getUris", "getPeers", "getServers", "pause", "unpause", "remove"):
        await client.record(f"{method} of a complete one", f"aria2.{method}", done)
    await client.record("options of a complete one", "aria2.changeOption", done, {"split": "2"})
    missing = client.name(await client.call("aria2.addUri", [web.url("/none")]), "gid-missing")
    await wait_for(missing, "error")
    await client.record("error", "aria2.tellStatus", missing)
    await client.record("results", "aria2.tellStopped", 0, 10, ["gid", "status"])
    await client.record("latest results", "aria2.tellStopped", -1, 2, ["gid"])
    counts = await client.call("aria2.getGlobalStat")
    client.answers["counts of results"] = {name: value for name, value in counts.items() if name.startswith("num")}
    await client.record("remove a result", "aria2.removeDownloadResult", done)
    await client.record("removed result", "aria2.tellStatus", done)
    await client.record("purge", "aria2.purgeDownloadResult")
    await client.record("nothing is left", "aria2.tellStopped", 0, 10)


DIFFERENCES: dict[str, str] = {
    "save the session": "The cluster always saves everything, so there is no file to name.",
    "own options": "Headers may contain passwords, which are never shown.",
    "names of global options": "The paths of files on a node are not shown.",
    "torrent": "The size is known before the download starts.",
    "metalink": "The size is known before the download starts; the links are not shown.",
    "no metalink": "aria2 ignores a document without files. An error says more.",
    "error": "The message also says what to do.",
}
"""Answers that differ, with the reason. `docs/reference/clients.md` lists those that matter to users."""


@asynccontextmanager
async def real_aria2(work: Path) -> AsyncIterator[str]:
    port = ports.free_port()
    folder = work / "real"
    folder.mkdir()
    command: list[str | Path] = [
        torrent.find_aria2c(), "--no-conf", "--enable-rpc", f"--rpc-listen-port={port}", f"--dir={folder}", "--no-netrc",
        "--seed-time=0", "--file-allocation=none", "--min-split-size=1M", *torrent.ALONE,
    ]  # fmt: skip
    async with processes.running(command, work / "logs", name="aria2c"):
        yield f"http://127.0.0.1:{port}"


@asynccontextmanager
async def both(work: Path) -> AsyncIterator[tuple[Client, Client]]:
    """A real aria2c and a node of a cluster."""
    async with (
        real_aria2(work) as real_url,
        nodes.cluster(work / "nodes", 2) as cluster,
        aiohttp.ClientSession() as session,
    ):
        real = Client(session, real_url, str(work / "real"))

        async def answers() -> bool:
            try:
                return bool(await real.call("aria2.getVersion"))
            except aiohttp.ClientError:
                return False

        await until(answers, "aria2c answers")
        yield real, Client(session, f"http://{cluster.nodes[1].address}", "/downloads")


@pytest.mark.parametrize("scenario", [queue, documents, transfers])
async def test_cluster_answers_like_aria2(
    tmp_path: Path, scenario: Callable[[Client, Origin], Awaitable[None]]
) -> None:
    async with serving() as web, both(tmp_path) as (real, ours):
        await asyncio.gather(scenario(real, web), scenario(ours, web))
    assert {label: answer for label, answer in ours.answers.items() if label not in DIFFERENCES} == {
        label: answer for label, answer in real.answers.items() if label not in DIFFERENCES
    }
    for label in real.answers.keys() & DIFFERENCES:
        assert ours.answers[label] != real.answers[label], f"{label} no longer differs"


async def test_running_torrent_has_the_same_details_and_peers(tmp_path: Path) -> None:
    content = tmp_path / "content.bin"
    content.write_bytes(bytes(3_000_000))

    async def details(client: Client, document: str) -> tuple[dict[str, Any], dict[str, Any]]:
        gid = await client.call("aria2.addTorrent", document, [], {"max-download-limit": "50K"})

        async def connected() -> list[dict[str, Any]]:
            peers = await client.call("aria2.getPeers", gid)
            return [peer for peer in peers or [] if peer["seeder"] == "true"]

        [seeder] = await until(connected, "the seeder is connected")
        status = await client.call("aria2.tellStatus", gid)
        changing = ("gid", "dir", "completedLength", "downloadSpeed", "connections", "bitfield", "files", "uploadSpeed")
        assert len(status["bitfield"]) == len(seeder["bitfield"])
        return (
            {name: value for name, value in status.items() if name not in changing} | {"keys": sorted(status)},
            {name: seeder[name] for name in ("ip", "port", "peerId", "seeder", "bitfield")},
        )

    async with both(tmp_path) as (real, ours), torrent.swarm(content, tmp_path / "swarm") as swarm:
        document = base64.b64encode(swarm.torrent.data).decode()
        wanted, found = await asyncio.gather(details(real, document), details(ours, document))
    assert found == wanted
