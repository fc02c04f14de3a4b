"""aria2's RPC interface on fakes: messages, methods, events, and who may use it."""

import base64
import json
import xmlrpc.client
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import msgspec
import pytest

from ariacluster.domain.task import FailureKind, FileEntry, Result, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.api.request_guard import RequestGuard
from ariacluster_node.state.commands import Assign, Cancel, Complete, Fail, Resume, Start, Submit
from tests.support.fakes.site import FakeSite, working
from tests.support.servers import serving
from tests.support.servers.torrent import bencode
from tests.support.waiting import guard, until

URL = "http://origin/file.bin"
A, B, C = "a" * 16, "b" * 16, "c" * 16
TORRENT = bencode(
    {
        "announce": "http://tracker/announce",
        "info": {"name": "set", "piece length": 4, "pieces": b"x" * 40, "files": [{"length": 5, "path": ["one.txt"]}]},
    }
)


class RpcClient:
    """An aria2 client of one node."""

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self.session = session
        self.url = url

    async def post(self, body: object, **headers: str) -> tuple[int, Any]:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        async with self.session.post(f"{self.url}/jsonrpc", data=data, headers=headers) as response:
            return response.status, json.loads(await response.read())

    async def call(self, method: str, *parameters: Any) -> Any:
        """Return the result; an error as its message."""
        request = {"jsonrpc": "2.0", "id": 0, "method": f"aria2.{method}", "params": parameters}
        status, answer = await self.post(request)
        assert answer["id"] == 0
        assert status == (200 if "result" in answer else 400)
        return answer["result"] if "result" in answer else answer["error"]["message"]

    async def gids(self, method: str, *parameters: Any) -> str:
        """Return the first character of each GID in a list."""
        return "".join([entry["gid"][0] for entry in await self.call(method, *parameters, ["gid"])])


@asynccontextmanager
async def served(site: FakeSite, name: str = "m", *, secret: str = "") -> AsyncIterator[RpcClient]:
    node = site.nodes[name]
    node.settings = msgspec.structs.replace(node.settings, rpc_secret=secret)
    app = node.create_app(RequestGuard(has_rpc_secret=bool(secret)))
    async with serving.served(app) as runner, aiohttp.ClientSession() as session:
        yield RpcClient(session, f"http://127.0.0.1:{serving.port_of(runner)}")


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("mn")
    site.report_from("m", "n")
    return site


@pytest.fixture
async def rpc(site: FakeSite) -> AsyncIterator[RpcClient]:
    async with served(site) as client:
        yield client


async def submit(site: FakeSite, *ids: str) -> None:
    await site.commit(*(Submit(task_id, TaskSpec(urls=(f"http://origin/{task_id[0]}",))) for task_id in ids))


# -- messages -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "status", "answer"),
    [
        (b"{", 500, {"id": None, "code": -32700}),
        (b"5", 500, {"id": None, "code": -32700}),
        (b"null", 400, {"id": None, "code": -32600}),
        ({"method": "aria2.getVersion"}, 400, {"id": None, "code": -32600}),
        ({"id": 1}, 400, {"id": 1, "code": -32600}),
        ({"id": "x", "method": "aria2.getVersion", "params": {}}, 500, {"id": "x", "code": -32602}),
        ({"id": [2], "method": "aria2.unknown"}, 400, {"id": [2], "code": 1}),
    ],
)
async def test_invalid_requests_get_the_codes_of_aria2(
    rpc: RpcClient, body: object, status: int, answer: dict[str, Any]
) -> None:
    got_status, got = await rpc.post(body)
    assert (got_status, got["id"], got["error"]["code"]) == (status, answer["id"], answer["code"])


async def test_batch_answers_in_order_and_skips_other_values(rpc: RpcClient) -> None:
    calls = [{"id": 1, "method": "system.listNotifications"}, 5, {"id": 2, "method": "aria2.tellActive"}]
    status, answers = await rpc.post(calls)
    assert (status, [answer["id"] for answer in answers], answers[1]["result"]) == (200, [1, 2], [])
    assert await rpc.post([]) == (200, [])


async def test_get_answers_one_call_a_batch_and_jsonp(site: FakeSite) -> None:
    async with served(site, secret="hidden") as rpc:
        parameters = base64.b64encode(json.dumps(["token:hidden", [URL]]).encode()).decode()
        query = {"method": "aria2.addUri", "id": "q", "params": parameters}
        async with rpc.session.get(f"{rpc.url}/jsonrpc", params=query, headers={"Origin": "http://nas"}) as response:
            gid = json.loads(await response.read())["result"]
        batch = [{"id": 1, "method": "aria2.tellStatus", "params": ["token:hidden", gid, ["gid"]]}]
        query = {"params": base64.b64encode(json.dumps(batch).encode()).decode(), "jsoncallback": "on.done"}
        async with rpc.session.get(f"{rpc.url}/jsonrpc", params=query) as response:
            text = await response.text()
            assert (response.status, response.content_type) == (200, "text/javascript")
    assert text.startswith("on.done([") and json.loads(text[8:-1])[0]["result"] == {"gid": gid}


async def test_multicall_returns_results_and_faults(rpc: RpcClient) -> None:
    calls = [{"methodName": "aria2.tellStatus", "params": ["x"]}, {"methodName": "aria2.getGlobalStat"}, {"params": []}, 5,
             {"methodName": "system.multicall", "params": [[]]}]  # fmt: skip
    _, answer = await rpc.post({"id": 1, "method": "system.multicall", "params": [calls]})
    fault, [stat], *faults = answer["result"]
    assert (fault, stat["numActive"]) == ({"code": 1, "message": "Invalid GID x"}, "0")
    assert [one["message"] for one in faults] == [
        "Missing methodName.", "system.multicall expected struct.", "Recursive system.multicall forbidden.",
    ]  # fmt: skip


async def test_xml_rpc_adds_a_torrent_and_reports_faults(rpc: RpcClient) -> None:
    async def call(method: str, *parameters: Any) -> Any:
        body = xmlrpc.client.dumps(parameters, method).encode()
        async with rpc.session.post(f"{rpc.url}/rpc", data=body) as response:
            assert (response.status, response.content_type) == (200, "text/xml")
            return xmlrpc.client.loads(await response.read())[0][0]

    gid = await call("aria2.addTorrent", xmlrpc.client.Binary(TORRENT), [], {"dir": "/downloads/tv", "pause": "true"})
    status = await call("aria2.tellStatus", gid)
    assert (status["status"], status["bittorrent"]["info"]["name"]) == ("paused", "set")
    assert [file["path"] for file in status["files"]] == ["/downloads/tv/set/one.txt"]
    assert await call("system.multicall", [{"methodName": "aria2.pause", "params": [gid]}]) == [
        {"faultCode": 1, "faultString": f"GID#{gid} cannot be paused now"}
    ]
    with pytest.raises(xmlrpc.client.Fault, match="is not found"):
        await call("aria2.tellStatus", A)


@pytest.mark.parametrize(
    "body",
    [
        b"no xml",
        b"<a/>",
        b'<!DOCTYPE x [<!ENTITY a "b">]><methodCall><methodName>aria2.getVersion</methodName></methodCall>',
        '<?xml version="1.0" encoding="UTF-16"?><!DOCTYPE x><methodCall><methodName>a</methodName></methodCall>'.encode(
            "utf-16"
        ),
        b"<methodCall><methodName>a</methodName><params><param>" + b"<value><array><data>" * 5_000,
        b"<methodCall><methodName>a</methodName><params><param><value><int>x</int></value></param></params></methodCall>",
    ],
)
async def test_invalid_or_dangerous_xml_is_refused(rpc: RpcClient, body: bytes) -> None:
    async with rpc.session.post(f"{rpc.url}/rpc", data=body) as response:
        assert response.status == 400


# -- methods ------------------------------------------------------------------------------------------------------


async def test_every_method_of_aria2_exists(rpc: RpcClient) -> None:
    _, answer = await rpc.post({"id": 1, "method": "system.listMethods"})
    assert len(set(answer["result"])) == 36


async def test_added_download_is_known_at_every_node(site: FakeSite, rpc: RpcClient) -> None:
    options = {"out": "sub/name.bin", "dir": "/downloads/tv", "split": "4", "continue": "true", "nonsense": "1",
               "header": ["A: b"], "gid": A.upper()}  # fmt: skip
    assert await rpc.call("addUri", [URL], options) == A
    async with served(site, "n") as other:
        status = await other.call("tellStatus", "aaaa")
        assert (status["gid"], status["dir"], status["files"][0]["path"]) == (
            A, "/downloads/tv", "/downloads/tv/sub/name.bin",
        )  # fmt: skip
        assert all(isinstance(value, str | list) for value in status.values())
        shown = await other.call("getOption", A)
        assert (shown["split"], shown["header"], shown["out"]) == ("4", f"A: ***{A}\n", "sub/name.bin")


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ((), "The parameter at 0 is required but missing."),
        (("http://x",), "The parameter at 0 has wrong type."),
        (([],), "URI is not provided."),
        ((["file:///etc/passwd"],), "No URI to download."),
        ((["example.org/a.zip", "www.example.org/a.zip", "nas:8080/a.zip"],), "No URI to download."),
        (([URL], {}, -1), "Position must be greater than or equal to 0."),
        (([URL], {"split": "0"}), "We encountered a problem while processing the option '--split'."),
        (([URL], {"gid": "zz"}), "No URI to download."),
    ],
)
async def test_add_uri_refuses_like_aria2(rpc: RpcClient, parameters: tuple[Any, ...], message: str) -> None:
    assert await rpc.call("addUri", *parameters) == message


async def test_options_that_aria2_accepts_are_accepted(site: FakeSite, rpc: RpcClient) -> None:
    options = {
        "header": ["Cookie: " + "x" * 8_000, "no header"],
        "bt-tracker": ",".join(f"udp://tracker{number}.example:80/announce" for number in range(500)),
        "select-file": "3-1", "file-allocation": "prealloc", "http-passwd": "***", "all-proxy": "", "pause": "true",
        "max-tries": 3, "on-download-complete": "/bin/x",
    }  # fmt: skip
    gid = await rpc.call("addUri", [URL], options)
    spec = site.nodes["m"].task(gid).spec
    assert (len(spec.headers), list(spec.options)) == (1, ["max-tries", "bt-tracker"])
    assert spec.options["bt-tracker"].endswith("/announce")
    copied = {name: value for name, value in (await rpc.call("getOption", gid)).items() if name != "out"}
    again = site.nodes["m"].task(await rpc.call("addUri", [URL], copied)).spec
    assert again.options == spec.options, "clients repeat a download with all its options"


async def test_repeated_download_keeps_its_secrets(site: FakeSite, rpc: RpcClient) -> None:
    """AriaNg repeats a failed download with the links and options that it is shown."""
    secret = {"header": ["Cookie: a=b", "X-Plain: c"], "http-passwd": "word", "dir": "/downloads"}
    gid = await rpc.call("addUri", ["http://user:pass@origin/f"], secret)
    await site.commit(Assign(gid, 1, "m" * 8, ""), Start(gid, 1), Cancel(gid))
    [file] = await rpc.call("getFiles", gid)
    uris, options = [uri["uri"] for uri in file["uris"]], await rpc.call("getOption", gid)
    assert uris == [f"http://user:***{gid}@origin/f"]
    assert "a=b" not in options["header"]
    node = site.nodes["m"]
    first, again = (
        node.submissions.request_of(node.task(one)) for one in (gid, await rpc.call("addUri", uris, options))
    )
    assert again == first


async def test_lists_follow_the_life_of_a_download(site: FakeSite, rpc: RpcClient) -> None:
    await submit(site, A, B, C)
    assert [await rpc.gids("tellWaiting", *page) for page in ((0, 9), (1, 1), (-1, 2), (-3, 5), (5, 1))] == [
        "abc", "b", "cb", "a", "",
    ]  # fmt: skip
    await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1, 100), Assign(B, 1, "m" * 8, ""), Start(B, 1))
    assert (await rpc.gids("tellActive"), await rpc.gids("tellWaiting", 0, 9)) == ("ab", "c")
    await site.commit(Fail(B, 1, FailureKind.CONTENT, 3, "failure.not_found", 0.5, permanent=True))
    site.clock.advance(1)
    await site.commit(Complete(A, 1, Result(total_bytes=100, file_count=1, files=(FileEntry("a", 100),))))
    stopped = await rpc.call("tellStopped", 0, 9)
    assert [(one["gid"], one["status"], one["errorCode"]) for one in stopped] == [
        (B, "error", "3"),
        (A, "complete", "0"),
    ]
    assert stopped[0]["errorMessage"] == "Resource not found. " + to_text("failure.not_found")
    assert (stopped[1]["completedLength"], stopped[1]["files"][0]["path"]) == ("100", "/downloads/a")
    stat = await rpc.call("getGlobalStat")
    assert [stat[f"num{name}"] for name in ("Active", "Waiting", "Stopped")] == ["0", "1", "2"]
    assert await rpc.call("removeDownloadResult", A) == "OK"
    assert await rpc.call("removeDownloadResult", C) == f"Could not remove download result of GID#{C}"
    assert await rpc.call("purgeDownloadResult") == "OK"
    assert await rpc.gids("tellStopped", 0, 9) == ""


async def test_remove_keeps_a_result_only_of_an_active_download(site: FakeSite, rpc: RpcClient) -> None:
    await submit(site, A, B)
    await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1))
    assert [await rpc.call("forceRemove", gid) for gid in (A, B)] == [A, B]
    assert (await rpc.call("tellStatus", A, ["status", "errorCode"])) == {"status": "removed", "errorCode": "31"}
    assert await rpc.call("tellStatus", B) == f"GID {B} is not found"
    assert await rpc.call("remove", A) == f"Active Download not found for GID#{A}"


async def test_change_position_moves_a_download_in_the_queue(site: FakeSite, rpc: RpcClient) -> None:
    ids = [letter * 16 for letter in "abcde"]
    await submit(site, *ids)  # in one entry, so with equal queue positions
    moves = [(1, "POS_END", 4, "bcdea"), (-2, "POS_END", 2, "bcaed"), (0, "POS_SET", 0, "abced"), (2, "POS_SET", 2, "bcaed"),
             (-1, "POS_CUR", 1, "bacde"), (9, "POS_CUR", 4, "bcdea"), (-9, "POS_CUR", 0, "abcde")]  # fmt: skip
    for position, how, place, _ in moves:
        assert await rpc.call("changePosition", A, position, how) == place
        assert (await rpc.gids("tellWaiting", 0, 9)).index("a") == place
        assert (await rpc.gids("tellWaiting", 0, 9)).replace("a", "") == "bcde", "the others keep their order"
    assert await rpc.call("changePosition", A, 0, "POS") == "Illegal argument."
    gid = await rpc.call("addUri", [URL], {"pause": "true"}, 1)
    assert [one["gid"] for one in await rpc.call("tellWaiting", 1, 1, ["gid"])] == [gid]
    await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1))
    assert await rpc.call("changePosition", A, 0, "POS_SET") == f"GID#{A} not found in the waiting queue."


async def test_pause_unpause_and_their_refusals(site: FakeSite, rpc: RpcClient) -> None:
    await submit(site, A, B)
    assert (await rpc.call("pause", A), await rpc.call("pause", A)) == (A, f"GID#{A} cannot be paused now")
    assert (await rpc.call("unpause", A), await rpc.call("unpause", A)) == (A, f"GID#{A} cannot be unpaused now")
    assert await rpc.call("forcePauseAll") == "OK"
    assert {one["status"] for one in await rpc.call("tellWaiting", 0, 9)} == {"paused"}
    assert await rpc.call("unpauseAll") == "OK"
    assert {one["status"] for one in await rpc.call("tellWaiting", 0, 9)} == {"waiting"}


async def test_change_uri_replaces_mirrors(rpc: RpcClient) -> None:
    gid = await rpc.call("addUri", [URL, "http://user:word@mirror/file.bin"], {"pause": "true"})
    assert await rpc.call("changeUri", gid, 1, [URL], ["http://new/file.bin", "x"], 0) == [1, 1]
    uris = [one["uri"] for one in await rpc.call("getUris", gid)]
    assert uris == ["http://new/file.bin", f"http://user:***{gid}@mirror/file.bin"]
    assert (await rpc.call("tellStatus", gid, ["status"])) == {"status": "paused"}
    assert await rpc.call("changeUri", gid, 2, [], []) == "fileIndex is out of range"


async def test_change_option_sets_and_resets(site: FakeSite, rpc: RpcClient) -> None:
    await submit(site, A)
    assert await rpc.call("changeOption", A, {"max-download-limit": "10K", "dir": "/downloads/x"}) == "OK"
    assert (await rpc.call("getOption", A))["max-download-limit"] == "10240"
    assert await rpc.call("changeOption", A, {"max-download-limit": "0"}) == "OK"
    spec = site.nodes["m"].task(A).spec
    assert (spec.dir, spec.options) == ("x", {})


async def test_global_options_apply_to_all_nodes(site: FakeSite, rpc: RpcClient) -> None:
    assert await rpc.call("changeGlobalOption", {"max-concurrent-downloads": str(2**62)}) == "OK"
    assert (await rpc.call("getGlobalOption"))["max-concurrent-downloads"] == str(2**50)
    changes = {"max-concurrent-downloads": "7", "max-overall-download-limit": "1M", "split": "3", "dir": "/downloads/all",
               "http-passwd": "secret", "log": "/etc/x", "save-session": "/etc/x"}  # fmt: skip
    assert await rpc.call("changeGlobalOption", changes) == "OK"
    assert site.nodes["m"].replica.state.settings.max_downloads == 7
    assert site.nodes["m"].replica.state.settings.speed_limit == 1024 * 1024
    async with served(site, "n") as other:
        shown = await other.call("getGlobalOption")
        assert {name: shown.get(name) for name in changes} == changes | {
            "max-overall-download-limit": "1048576", "http-passwd": "***", "log": None, "save-session": "/dev/null",
        }  # fmt: skip
        gid = await other.call("addUri", [URL])
    spec = site.nodes["m"].submissions.request_of(site.nodes["m"].task(gid))
    assert (spec.dir, spec.options) == ("all", {"split": "3", "http-passwd": "secret"})


async def test_shutdown_and_save_session_change_nothing(rpc: RpcClient) -> None:
    assert [await rpc.call(name) for name in ("shutdown", "forceShutdown", "saveSession")] == ["OK"] * 3
    version = (await rpc.call("getVersion"))["version"]
    assert all(part.isdigit() for part in version.split(".")), "Sonarr reads it as a version"
    assert len((await rpc.call("getSessionInfo"))["sessionId"]) == 40


# -- events -------------------------------------------------------------------------------------------------------


async def test_every_node_sends_each_event_once(site: FakeSite) -> None:
    async with (
        served(site, "m") as one,
        served(site, "n") as other,
        one.session.ws_connect(f"{one.url}/jsonrpc") as first,
        other.session.ws_connect(f"{other.url}/jsonrpc") as second,
    ):
        await first.send_json({"id": 0, "method": "aria2.tellActive"})
        assert (await first.receive_json(timeout=guard()))["result"] == []
        await submit(site, A, B)
        await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1))
        await one.call("pause", A)
        await one.call("pause", B)
        await one.call("unpause", A)
        await site.commit(Assign(A, 2, "n" * 8, ""), Start(A, 2))
        await site.commit(Complete(A, 2, Result(total_bytes=1, file_count=1, files=(FileEntry("a", 1),))))
        await site.commit(Resume(B), Assign(B, 1, "n" * 8, ""), Start(B, 1))
        for socket in (first, second):
            messages = [await socket.receive_json(timeout=guard()) for _ in range(5)]
            assert [(message["method"][16:], message["params"][0]["gid"]) for message in messages] == [
                ("Start", A), ("Pause", A), ("Start", A), ("Complete", A), ("Start", B),
            ]  # fmt: skip


async def test_download_that_ends_at_once_is_announced_as_started(site: FakeSite, rpc: RpcClient) -> None:
    async with rpc.session.ws_connect(f"{rpc.url}/jsonrpc") as socket:
        await submit(site, A)
        await site.commit(Assign(A, 1, "m" * 8, ""))
        await site.commit(Complete(A, 1, Result(total_bytes=1, file_count=1, files=(FileEntry("a", 1),))))
        events = [(await socket.receive_json(timeout=guard()))["method"] for _ in range(2)]
    assert events == ["aria2.onDownloadStart", "aria2.onDownloadComplete"]


# -- access -------------------------------------------------------------------------------------------------------


async def test_secret_is_required_in_every_inner_call(site: FakeSite) -> None:
    async with served(site, secret="hidden") as rpc:
        assert [await rpc.call("tellActive", *token) for token in ((), ("token:x",), ("token:hidden",))] == [
            "Unauthorized", "Unauthorized", [],
        ]  # fmt: skip
        assert await rpc.call("nothing") == "Unauthorized", "checked before the name is looked up"
        calls = [{"methodName": "aria2.tellActive", "params": given} for given in ([], ["token:hidden"])]
        _, answer = await rpc.post({"id": 1, "method": "system.multicall", "params": [calls]})
        assert answer["result"] == [{"code": 1, "message": "Unauthorized"}, [[]]]
        status, _ = await rpc.post({"id": 1, "method": "system.listMethods"}, Origin="https://ariang.example.org")
        assert status == 200


@pytest.mark.parametrize(
    ("origin", "is_trusted"),
    [
        ("chrome-extension://mpkodccbngfoacfalldjimigbofkhgjn", True),
        ("http://localhost:8081", False),
        ("http://nas:8081", False),
        ("http://192.168.1.5", False),
        ("http://[fd00::5]:80", False),
        ("http://ariang.example.org", False),
        ("http://203.0.113.5", False),
        ("http://[2001:db8::5]", False),
        ("null", False),
    ],
)
async def test_extension_of_the_local_user_needs_no_secret_but_a_page_does(
    rpc: RpcClient, origin: str, is_trusted: bool
) -> None:
    headers = {"Origin": origin, "Access-Control-Request-Headers": "content-type"}
    async with rpc.session.options(f"{rpc.url}/jsonrpc", headers=headers) as response:
        assert (response.status, response.headers["Access-Control-Allow-Headers"]) == (200, "content-type")
    status, answer = await rpc.post({"id": 1, "method": "aria2.tellActive"}, Origin=origin)
    assert (status, answer.get("error", {}).get("message")) == ((200, None) if is_trusted else (400, "Unauthorized"))


async def test_web_page_cannot_change_anything_with_a_get(rpc: RpcClient) -> None:
    """Any page can make a browser send a GET, for example as an image."""
    parameters = base64.b64encode(json.dumps([[URL]]).encode()).decode()
    query = {"method": "aria2.addUri", "id": "q", "params": parameters}
    browser = {"User-Agent": "Mozilla/5.0"}
    async with rpc.session.get(f"{rpc.url}/jsonrpc", params=query, headers=browser) as response:
        assert response.status == 400
    assert await rpc.call("tellWaiting", 0, 9) == []


# -- live details -------------------------------------------------------------------------------------------------


async def test_last_answer_of_an_unreachable_node_is_kept(site: FakeSite) -> None:
    other = site.nodes["n"]
    async with served(site, "m") as rpc:
        await submit(site, A)
        await site.commit(Assign(A, 1, "n" * 8, ""))
        async with working(other):
            await until(lambda: A in other.downloader.jobs)
            other.downloader.progress(A, 40, 100, speed=7)
            await until(lambda: site.nodes["m"].task(A).state is TaskState.DOWNLOADING)
        [entry] = await rpc.call("getServers", A)
        assert entry["servers"][0]["downloadSpeed"] == "7"
        site.peers.unreachable.add(other.api_address)
        assert await rpc.call("getServers", A) == [entry]
        assert (await rpc.call("getFiles", A))[0]["completedLength"] == "40"
