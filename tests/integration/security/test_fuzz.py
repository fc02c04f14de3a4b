"""Random and mutated messages for every network listener. The node answers, refuses or disconnects, and keeps running.

Each run sends the same messages. Use `scripts/fuzz` for coverage-guided fuzzing.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from ariacluster.protocol import routes
from ariacluster_node.cluster.mdns.records import entry_name, from_txt, to_txt
from ariacluster_node.cluster.peer_messages import ReportFrame, encode
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.raft.transport import messages
from tests.integration.security.test_attacks import MALLORY, admitted, join_request_for, serves
from tests.integration.security.test_raft_hostile import Rogue
from tests.support import nodes
from tests.support.fakes.site import identity_of
from tests.support.nodes import Node
from tests.support.peer_http import session_as

pytestmark = pytest.mark.integration

NUMBERS = (0, 1, 2, 3, 7, 255, 2**31, 2**32 - 1, 2**53, messages.MAX_NUMBER, 2**63 - 1, 2**64 - 1, -1)
VALUES: tuple[Any, ...] = (
    *NUMBERS,
    0.5,
    -1.5,
    1e300,
    "",
    "a",
    "ü" * 300,
    b"",
    b"\0" * 100,
    None,
    True,
    [],
    {},
    [[]],
    {"a": 1},
)


def mutated(data: bytes, chance: random.Random) -> bytes:
    """Return the bytes with some changed, removed, repeated or added."""
    changed = bytearray(data)
    for _ in range(chance.randint(1, 4)):
        place = chance.randrange(len(changed) + 1)
        match chance.randrange(4):
            case 0:
                changed[place : place + 1] = chance.randbytes(1)
            case 1:
                del changed[place : place + chance.randint(1, 8)]
            case 2:
                changed[place:place] = changed[place : place + chance.randint(1, 64)]
            case _:
                changed[place:place] = chance.randbytes(chance.randint(1, 8))
    return bytes(changed)


def with_odd_field(value: Any, chance: random.Random) -> Any:
    """Return a copy of a JSON object with another value in one field."""
    return {**value, chance.choice([*value, "extra"]): chance.choice(VALUES[:-10])}


@pytest_asyncio.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with nodes.cluster(tmp_path, 1) as cluster:
        yield cluster.nodes[0]


async def test_messages_of_a_hostile_member_do_not_stop_the_consensus(node: Node) -> None:
    membership, chance = await admitted(node), random.Random(17)
    kinds = get_args(messages.Message)

    async def talk() -> None:
        rogue = await Rogue.dials(node.port + 1, membership.fingerprint, identity_of(MALLORY))
        try:
            for _ in range(20):
                kind = chance.choice(kinds)
                fields = [chance.choice(VALUES) for _ in kind.__struct_fields__]
                if chance.random() < 0.7:  # the right types, and odd numbers
                    fields = [_odd(field.type, chance) for field in msgspec.structs.fields(kind)]
                frame = msgspec.msgpack.encode([[kind.__struct_config__.tag, *fields]])
                rogue.send(mutated(frame, chance) if chance.random() < 0.2 else frame)
                await asyncio.sleep(0)
        finally:
            rogue.ends[1].transport.abort()

    await talk()  # it must get in, or the rest would prove nothing
    for _ in range(39):
        with suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
            await talk()
    await serves(node)
    status, task = await node.post("/tasks", {"url": "ftp://192.0.2.1/f", "paused": True})
    assert status == 201, task
    assert "Traceback" not in await node.process.text()


def _odd(kind: Any, chance: random.Random) -> Any:
    """Return a value of this annotated type that is seldom or never sent."""
    plain = get_args(kind)[0] if hasattr(kind, "__metadata__") else kind
    if plain is bool:
        return chance.random() < 0.5
    if plain is bytes:
        return chance.randbytes(chance.choice((0, 1, 40)))
    if plain is float:
        return chance.choice((0.0, 1.0, 1e12, float(chance.randrange(10**6))))
    if plain is int:
        return chance.choice(NUMBERS[:10])
    return [(chance.randbytes(8), chance.choice(NUMBERS[:10]), chance.choice(NUMBERS[:10])) for _ in range(2)]


async def test_malformed_peer_requests_cause_no_internal_error(node: Node) -> None:
    chance = random.Random(18)
    join = msgspec.to_builtins(await join_request_for(node))
    info = msgspec.to_builtins(
        NodeInfo(node_id="e" * 16, node_name="m", cluster_name=node.cluster, address="127.0.0.1", port=1)
    )
    bodies: list[tuple[str, str, Callable[[], bytes]]] = [
        ("POST", routes.PEER_JOIN, lambda: msgspec.json.encode(with_odd_field(join, chance))),
        (
            "POST",
            routes.PEER_JOIN,
            lambda: msgspec.json.encode(join | {"member": with_odd_field(join["member"], chance)}),
        ),
        ("POST", routes.PEER_JOIN, lambda: mutated(msgspec.json.encode(join), chance)),
        ("POST", routes.PEER_NODES, lambda: msgspec.json.encode(with_odd_field(info, chance))),
        ("POST", routes.PEER_NODES, lambda: mutated(msgspec.json.encode(info), chance)),
        ("PUT", routes.PEER_DOCUMENT.format(digest="a" * 64), lambda: chance.randbytes(100)),
        ("GET", f"{routes.PEER_INVENTORY.format(id='a' * 16)}?kind=partial&version=%ff", lambda: b""),
    ]
    await admitted(node)
    async with session_as(MALLORY, node.address) as session:
        session.headers["Content-Type"] = "application/json"
        for _ in range(60):
            for method, path, body in bodies:
                async with session.request(method, path, data=body()) as response:
                    assert response.status < 500 or response.status == 503, (path, await response.text())
    await serves(node)


async def test_malformed_heartbeat_only_closes_its_stream(node: Node) -> None:
    chance = random.Random(19)
    report = encode(ReportFrame(StatusReport(node=MALLORY, tasks={"a" * 16: Progress(attempt=1)}), watching=True))
    await admitted(node)
    async with session_as(MALLORY, node.address) as session:
        for _ in range(60):
            async with session.ws_connect(routes.PEER_REPORTS) as socket:
                with suppress(OSError):
                    for _ in range(4):
                        await socket.send_bytes(mutated(report, chance))
    await serves(node)
    assert "Traceback" not in await node.process.text()


def test_malformed_announcements_are_ignored() -> None:
    """Any mDNS TXT record parses to a valid node or to None."""
    chance = random.Random(20)
    own = NodeInfo(
        node_id="e" * 16, node_name="nas", cluster_name="default", cluster_id="c0ffee", address="192.0.2.1", port=8000,
        raft_port=8001, version="1.0", members=3, created_at=10**12,
    )  # fmt: skip
    txt: dict[bytes, bytes | None] = {key.encode(): value for key, value in to_txt(own).items()}
    accepted = 0
    with capture_logs() as logs:
        for _ in range(20_000):
            changed = dict(txt)
            key = chance.choice([*txt, b"x"])
            changed[key] = chance.choice((None, b"", chance.randbytes(300), mutated(txt.get(key) or b"1", chance)))
            if (found := from_txt(entry_name(own.node_id), changed, own.port, own.address)) is not None:
                accepted += 1
                assert to_txt(found)
    assert 0 < accepted < 20_000
    assert logs == []
