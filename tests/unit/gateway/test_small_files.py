"""The small files of a group, from real servers. Relays are scripted; `test_relays.py` of the worker has real ones."""

import asyncio
import base64
import gzip
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

import msgspec
import pytest

from ariacluster.domain import error_codes
from ariacluster.domain.errors import Conflict, Unavailable
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.gateway import small_files
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.interface import MAX_SMALL_BYTES, ClientRequest, SmallFile, SmallFileClient
from ariacluster_node.gateway.relay import FileRequest, RelayRequest
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.gateway.small_files import ConnectionLimit, HttpSmallFiles
from ariacluster_node.gateway.uplinks import UplinkBalancer
from ariacluster_node.system.clock import SystemClock
from ariacluster_node.system.concurrency import Throttle
from tests.support.servers.scripted import Request, Response, chunked, redirect, scripted

BODY = bytes(range(256)) * 8
LARGE = bytes(MAX_SMALL_BYTES + 1)
PAGE = Response(headers={"Content-Type": "text/html"}, body=b"<html><title>Please log in</title></html>")
SHA256 = f"sha-256={hashlib.sha256(BODY).hexdigest()}"
BLOB = "git-sha-1=" + hashlib.sha1(b"blob 2048\0" + BODY).hexdigest()
DIGEST = {"Digest": f"SHA-256={base64.b64encode(hashlib.sha256(BODY).digest()).decode()}"}
GZIP = {"Content-Encoding": "gzip"}
PACKED = gzip.compress(BODY)


def open_client(
    network: OriginNetwork, url: str, relays: Relays | None = None, received: list[int] | None = None, **fields: Any
) -> SmallFileClient:
    balancer = UplinkBalancer()
    balancer.relays = relays

    def count_own_bytes(length: int, is_relayed: bool) -> None:
        if received is not None and not is_relayed:
            received.append(length)

    request = ClientRequest("task", TaskSpec(urls=(url,), **fields), (), Throttle(lambda: 0), count_own_bytes)
    return HttpSmallFiles(network, SystemClock(), balancer).open(request)


async def fetch(client: SmallFileClient, url: str, **fields: Any) -> SmallFile | None:
    async with client.connection() as connection:
        return await connection.fetch(Entry(path="folder/a.bin", url=url, **fields))


async def fetch_one(network: OriginNetwork, response: Response, **fields: Any) -> SmallFile | None:
    async with scripted(lambda _: response) as server:
        client = open_client(network, server.url)
        return await fetch(client, f"{server.url}/a.bin", **fields)


async def fetch_many(client: SmallFileClient, url: str, count: int) -> list[SmallFile]:
    files = await asyncio.gather(*(fetch(client, f"{url}/{number}", size=len(BODY)) for number in range(count)))
    assert [file and file.data for file in files] == [BODY] * count
    return [file for file in files if file]


# -- one file --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("response", "fields", "data"),
    [
        (Response(body=BODY), {}, BODY),
        (Response(), {"size": 0}, b""),
        (Response(body=BODY), {"size": len(BODY), "checksum": SHA256}, BODY),
        (Response(body=BODY), {"size": len(BODY), "checksum": BLOB}, BODY),
        (Response(body=LARGE[1:]), {"checksum": f"md5={hashlib.md5(LARGE[1:]).hexdigest()}"}, LARGE[1:]),
        (Response(headers=DIGEST, body=BODY), {}, BODY),
        (chunked(BODY), {"size": len(BODY)}, BODY),
        (Response(headers=GZIP, body=PACKED), {"size": len(BODY)}, BODY),
        (Response(headers=GZIP, body=PACKED), {"size": len(PACKED)}, BODY),
        (Response(headers=GZIP | {"Content-Disposition": "attachment; filename=a.tgz"}, body=PACKED), {}, PACKED),
        (PAGE, {"size": len(PAGE.body)}, PAGE.body),
    ],
    ids=lambda _: "",
)
async def test_file_that_fits_its_entry_is_returned(
    network: OriginNetwork, response: Response, fields: dict[str, Any], data: bytes
) -> None:
    assert await fetch_one(network, response, **fields) == SmallFile(data)


@pytest.mark.parametrize(
    ("response", "fields", "code"),
    [
        (Response(body=BODY), {"size": 5}, error_codes.WRONG_SIZE),
        (Response(body=LARGE), {"size": 5}, error_codes.WRONG_SIZE),
        (chunked(BODY), {"size": 5}, error_codes.WRONG_CHECKSUM),
        (Response(body=BODY[::-1]), {"checksum": SHA256}, error_codes.WRONG_CHECKSUM),
        (Response(body=BODY[::-1]), {"size": len(BODY), "checksum": BLOB}, error_codes.WRONG_CHECKSUM),
        (Response(headers=DIGEST, body=BODY[::-1]), {}, error_codes.WRONG_CHECKSUM),
        (Response(body=BODY), {"checksum": "unknown=00"}, error_codes.BAD_OPTION),
        (Response(body=BODY, cut=1500), {}, error_codes.UNKNOWN_ERROR),
        (Response(headers=GZIP, body=PACKED[:-20]), {}, error_codes.UNKNOWN_ERROR),
        (PAGE, {}, error_codes.WHOLE_PAGE),
        (Response(404), {}, error_codes.NOT_FOUND),
        (Response(503), {}, error_codes.OVERLOADED),
    ],
)
async def test_wrong_response_fails_after_one_request(
    network: OriginNetwork, response: Response, fields: dict[str, Any], code: int
) -> None:
    async with scripted(lambda _: response) as server:
        client = open_client(network, server.url)
        with pytest.raises(GatewayError) as caught:
            await fetch(client, f"{server.url}/a.bin", **fields)
    assert (caught.value.code, len(server.requests)) == (code, 1)


@pytest.mark.parametrize(
    "response",
    [
        Response(body=LARGE),
        chunked(LARGE),
        Response(headers=GZIP, body=gzip.compress(LARGE)),
        Response(206, {"Content-Range": "bytes 0-9/2048"}, BODY[:10]),
        redirect("ftp://example.org/a.bin"),
    ],
)
async def test_response_that_is_no_whole_small_file_is_left_to_aria2(
    network: OriginNetwork, response: Response
) -> None:
    assert await fetch_one(network, response) is None


async def test_entry_for_aria2_costs_no_request(network: OriginNetwork) -> None:
    async with scripted(lambda _: Response()) as server:
        client = open_client(network, server.url)
        assert await fetch(client, server.url, size=len(LARGE)) is None
        assert await fetch(client, server.url, mirrors=("http://example.org/a.bin",)) is None
        assert await fetch(client, f"ftp://{server.address}/a.bin") is None
    assert not server.requests


async def test_file_has_validator_and_remote_time_and_is_counted(network: OriginNetwork) -> None:
    date, received = "Thu, 01 Jan 1970 00:00:07 GMT", list[int]()
    async with (
        scripted(lambda _: Response(headers={"ETag": '"1"', "Last-Modified": date}, body=BODY)) as server,
    ):
        client = open_client(network, server.url, received=received, options={"remote-time": "true"})
        assert await fetch(client, server.url) == SmallFile(BODY, f'etag:"1" date:{date}', 7 * 10**9)
    assert sum(received) == len(BODY)


async def test_secrets_go_only_to_the_server_of_the_group(network: OriginNetwork) -> None:
    async with (
        scripted(lambda _: Response(body=BODY)) as other,
        scripted(lambda _: redirect(other.url)) as server,
    ):
        client = open_client(network, f"http://ada:secret@{server.address}/", headers=("Cookie: id=secret",))
        for url in (server.url, other.url, f"http://bob:own@{server.address}/"):
            assert await fetch(client, url) == SmallFile(BODY)
    question, *requests = server.requests
    assert (question.method, "Authorization" in question.headers) == ("HEAD", False)
    logins = [base64.b64decode(request.headers["Authorization"].split()[1]) for request in requests]
    assert logins == [b"ada:secret", b"bob:own"]
    assert [request.cookies for request in server.requests] == [{"id=secret"}] * 3
    assert not any(name in request.headers for request in other.requests for name in ("Authorization", "Cookie"))


async def test_server_on_this_machine_is_refused() -> None:
    network = OriginNetwork(Resolver().addresses)
    with pytest.raises(GatewayError) as caught:
        await fetch_one(network, Response(body=BODY))
    await network.close()
    assert caught.value.code == error_codes.LOCAL_SERVER


# -- connections -----------------------------------------------------------------------------------------------------


class SlowServer:
    """A script that takes time for each file, and refuses more than `most` requests at once."""

    def __init__(self, most: int = 1000) -> None:
        self.most, self.running, self.peak, self.refused = most, 0, 0, 0

    async def __call__(self, _: Request) -> Response:
        if self.running >= self.most:
            self.refused += 1
            return Response(503)
        self.running += 1
        self.peak = max(self.peak, self.running)
        await asyncio.sleep(0.02)
        self.running -= 1
        return Response(body=BODY)


def values_of(limit: ConnectionLimit, files_per_s: Callable[[int], float], seconds: float) -> list[int]:
    """Return the limit after each file. `files_per_s` gets the number of connections."""
    now, values = 0.0, []
    while (now := now + 1 / files_per_s(limit.value)) < seconds:
        limit.count_file(10_000, now, has_backlog=True)
        values.append(limit.value)
    return values


def test_limit_grows_quickly_while_that_helps() -> None:
    assert values_of(ConnectionLimit(32, 0.0, lambda: 0.0), lambda value: value / 0.02, 0.25)[-1] == 32


def test_limit_tries_more_connections_only_rarely_if_they_dont_help() -> None:
    values = values_of(ConnectionLimit(32, 0.0, lambda: 0.0), lambda _: 200, 60)
    assert set(values) == {8, 16}
    assert values.count(16) < len(values) / 20


def test_limit_stays_while_the_loop_is_busy() -> None:
    cpu_times = iter(range(1000))
    assert set(values_of(ConnectionLimit(32, 0.0, cpu_times.__next__), lambda value: value / 0.02, 1)) == {8}


def test_limit_halves_once_for_simultaneous_refusals_and_recovers() -> None:
    limit = ConnectionLimit(32, 0.0, lambda: 0.0)
    for value in (8, 8, 8):
        limit.count_refusal(value, 0.0)
    assert limit.value == 4
    for value in (4, 2, 1):
        limit.count_refusal(value, 0.0)
    assert limit.value == 1
    assert values_of(limit, lambda value: value / 0.02, 10)[-1] == 32


async def test_refusal_of_added_connections_fails_no_file(
    network: OriginNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(small_files, "MAX_BUSY_SHARE", 2)  # the server runs in the same loop
    async with scripted(script := SlowServer(most=10)) as server:
        client = open_client(network, server.url)
        await fetch_many(client, server.url, 120)
    assert script.refused


async def test_server_that_allows_one_connection_fails_no_file(network: OriginNetwork) -> None:
    async with scripted(SlowServer(most=1)) as server:
        client = open_client(network, server.url)
        await fetch_many(client, server.url, 10)


@pytest.mark.parametrize("option", ["split", "max-connection-per-server"])
async def test_option_limits_connections_with_those_of_relays(network: OriginNetwork, option: str) -> None:
    script = SlowServer()

    async def relay(_: FileRequest) -> SmallFile:
        await script(Request.parse(b"GET / HTTP/1.1"))
        return SmallFile(BODY)

    async with (
        scripted(script) as server,
    ):
        client = open_client(network, server.url, Relays(relay), options={option: "3"})
        await fetch_many(client, server.url, 15)
    assert script.peak == 3
    assert len(server.requests) < 15


async def test_cancelled_waiters_leave_no_connection_taken(network: OriginNetwork) -> None:
    async with (
        scripted(lambda _: Response(body=BODY)) as server,
    ):
        client = open_client(network, server.url, options={"split": "1"})
        async with client.connection():
            early, late = (asyncio.create_task(fetch(client, server.url)) for _ in range(2))
            await asyncio.sleep(0)
            early.cancel()
        late.cancel()  # it has just got the connection
        await asyncio.wait([early, late])
        await fetch_many(client, server.url, 1)


# -- relays ----------------------------------------------------------------------------------------------------------


class Relays:
    """One relay, whose answers come from a function."""

    def __init__(self, answer: Callable[[FileRequest], Awaitable[object]]) -> None:
        self._answer = answer
        self.requests: list[FileRequest] = []

    def available(self, task_ids: Sequence[str]) -> dict[str, list[str]]:
        return {task_id: ["relay"] for task_id in task_ids}

    async def open(self, node: str, task_id: str, request: RelayRequest | FileRequest) -> Answer:
        assert isinstance(request, FileRequest)
        self.requests.append(request)
        return Answer(msgspec.msgpack.encode(await self._answer(request)))


class Answer:
    def __init__(self, data: bytes) -> None:
        self._data = data

    async def blocks(self) -> AsyncIterator[bytes]:
        yield self._data

    def close(self) -> None:
        pass


def answering(answer: object) -> Relays:
    """Return a relay that sends or raises this. For None, it never answers."""

    async def respond(_: FileRequest) -> object:
        await (asyncio.Event().wait() if answer is None else asyncio.sleep(0.01))
        if isinstance(answer, Exception):
            raise answer
        return answer

    return Relays(respond)


async def test_relay_takes_files_from_the_same_queue(network: OriginNetwork) -> None:
    relays = answering(SmallFile(BODY))
    received: list[int] = []
    async with scripted(SlowServer()) as server:
        client = open_client(network, server.url, relays, received)
        await fetch_many(client, server.url, 40)
    assert len(relays.requests) == 40 - len(server.requests) >= 8
    assert sum(received) == len(BODY) * len(server.requests)


@pytest.mark.parametrize(
    "answer", [Conflict("relay.refused"), Unavailable("relay.refused"), SmallFile(b"wrong"), "nonsense", None]
)
async def test_failing_relay_costs_no_file_and_is_left_out(
    network: OriginNetwork, answer: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(small_files, "PATIENCE_S", 0.0)
    monkeypatch.setattr(small_files, "FIRST_PAUSE_S", 60.0)
    relays = answering(answer)
    async with scripted(SlowServer()) as server:
        client = open_client(network, server.url, relays)
        await fetch_many(client, server.url, 40)
    assert len(server.requests) == 40
    assert 0 < len(relays.requests) <= 8


async def test_missing_file_does_not_cost_the_relay(network: OriginNetwork) -> None:
    async def relay(request: FileRequest) -> SmallFile:
        if request.link.endswith("missing"):
            raise Conflict("failure.not_found")
        return SmallFile(BODY)

    def script(request: Request) -> Response:
        return Response(404) if request.path == "/missing" else Response(body=BODY)

    async with scripted(script) as server:
        client = open_client(network, server.url, relays := Relays(relay))
        await fetch_many(client, server.url, 1)
        async with client.connection():  # the next one is the relay's
            with pytest.raises(GatewayError, match="not_found"):
                await fetch(client, f"{server.url}/missing")
            asked = len(server.requests)
            await fetch_many(client, server.url, 1)
    assert (len(server.requests), len(relays.requests)) == (asked, 2)


async def test_relayed_file_that_nothing_confirms_is_fetched_directly(network: OriginNetwork) -> None:
    relays = answering(SmallFile(b"Welcome to our hotel"))
    async with scripted(lambda _: Response(body=BODY)) as server:
        client = open_client(network, server.url, relays)
        await fetch_many(client, server.url, 1)
        async with client.connection():
            assert await fetch(client, server.url) == SmallFile(BODY)
    assert relays.requests


async def test_browser_session_is_not_relayed(network: OriginNetwork) -> None:
    relays = answering(SmallFile(BODY))
    async with (
        scripted(SlowServer()) as server,
    ):
        client = open_client(network, server.url, relays, headers=("Cookie: id=1",))
        await fetch_many(client, server.url, 20)
    assert not relays.requests
