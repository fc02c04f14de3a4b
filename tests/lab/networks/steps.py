"""The steps that the tests of this folder share."""

import asyncio
import os
import re
import shlex
import sys
from itertools import permutations
from typing import Any

from ariacluster.protocol import routes
from tests.lab.downloads import STAGING, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.test_copies import arrived
from tests.support.waiting import until

SIZE = 300_000
PORTS = (8000, 8001)
"""The ports of the API and of Raft."""


async def start(lab: Lab, host: Host, *flags: str) -> None:
    """Start a node, and wait until it has a leader. So the first node of a test leads."""
    await host.start(*flags)

    async def has_leader() -> bool:
        status = await host.status()
        return bool(status and status["cluster"]["leader"])

    await until(has_leader, f"{host.name} has a leader")


async def invitation(member: Host, address: str = "") -> str:
    """Return a new invitation for `--join`, which leads to this address of the member."""
    return f"{address or member.address}/{(await member.post(routes.CLUSTER_INVITATIONS))['code']}"


async def join_with_code(host: Host, member: Host, arguments: str) -> None:
    """Run `ariacluster ARGUMENTS` on the host, and enter the code that it shows at the member."""
    output = host.log.with_name("join-output")
    command = sys.executable, "-m", "ariacluster", *shlex.split(arguments)
    with open(os.devnull, "rb") as nothing, output.open("wb") as file:  # noqa: ASYNC230
        joining = asyncio.create_task(host.exec(*command, files=[nothing.fileno(), file.fileno(), file.fileno()]))

        def shown_code() -> str:
            assert not joining.done(), output.read_text()
            found = re.search(r"ariacluster allow (\S+)\n", output.read_text())
            return found[1] if found else ""

        try:
            await member.post(routes.CLUSTER_ALLOW, {"code": await until(shown_code, f"{host.name} shows its code")})
            assert (await joining).code == 0, output.read_text()
        finally:
            joining.cancel()


async def all_online(lab: Lab, *hosts: Host) -> None:
    """Wait until each of these nodes shows all of them as online."""

    async def are_online() -> bool:
        for host in hosts:
            code, nodes = await host.call("GET", "/nodes")
            online = {node["name"] for node in nodes if node["status"] == "online"} if code == 200 else set()
            if not online >= {other.name for other in hosts}:
                return False
        return True

    await lab.alive(hosts)
    await until(are_online, f"{hosts} are online")


async def node_shows(lab: Lab, viewer: Host, host: Host, **fields: Any) -> None:
    """Wait until `viewer` describes the node of `host` with these fields."""

    async def has_fields() -> bool:
        return bool(fields.items() <= (await viewer.get(f"/nodes/{host.name}")).items())

    await until(has_fields, f"{host.name} has {fields}")


async def reaches(lab: Lab, source: Host, target: Host, **fields: Any) -> None:
    """Wait until the page of `target` shows a route from `source` with these fields."""

    async def has_route() -> bool:
        for route in (await source.get(f"/nodes/{target.name}"))["reached_by"]:
            if any(node["name"] == source.name for node in route["nodes"]):
                return bool(fields.items() <= route.items())
        return False

    await until(has_route, f"{source.name} reaches {target.name} with {fields}")


async def has_file(lab: Lab, origin: LanOrigin, host: Host, name: str, size: int = SIZE) -> None:
    """Wait for the file of `submit`, and check its content."""
    await arrived(lab, name, host)
    is_right = await asyncio.to_thread(
        lambda: (host.downloads / name).read_bytes() == origin.body(f"/bytes/{size}/{name}")
    )
    assert is_right


async def deliver(lab: Lab, origin: LanOrigin, source: Host, target: Host, label: str = "file") -> None:
    """Download a file on `source`, and check that `target` gets it from there."""
    name = f"{label}-{source.name}-{target.name}"
    await submit(source, origin, name, size=SIZE, node=source.name, deliver_to=target.name)
    await has_file(lab, origin, target, name)
    assert origin.served[f"/bytes/{SIZE}/{name}"] < 2 * SIZE, "the target has downloaded the file itself"


async def work_together(lab: Lab, origin: LanOrigin, *hosts: Host, label: str = "file") -> None:
    """Check that these nodes are online, and that each delivers a file to each other."""
    await all_online(lab, *hosts)
    async with asyncio.TaskGroup() as group:
        for source, target in permutations(hosts, 2):
            group.create_task(deliver(lab, origin, source, target, label))


async def copy_advances(lab: Lab, receiver: Host, task_id: str, by: int) -> None:
    """Wait until a running copy has written this many more bytes."""

    def copied() -> int:
        return sum(part.stat().st_size for part in receiver.downloads.glob(f"{STAGING}/*/copies/{task_id}/1"))

    goal = copied() + by
    await until(lambda: asyncio.to_thread(lambda: copied() >= goal), f"{goal} bytes are copied")
