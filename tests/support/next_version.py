"""A simulated next version of the node, with one more command: `python -m tests.support.next_version …`

The command `shout` limits a member's speed; `POST /shout {"node": …, "limit": …}` proposes it. With `"rashly": true`, the node
doesn't check that all others support it.
"""

from typing import Any

import msgspec

from ariacluster.domain.member import NodeLimits
from ariacluster_node.state import commands, state_machine
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command


class Shout(msgspec.Struct, frozen=True, tag="shout"):
    node: str
    limit: int


def _shout(state: ClusterState, command: Shout, _at: int) -> commands.Outcome:
    state.put_member(
        msgspec.structs.replace(state.members[command.node], limits=NodeLimits(download_limit=command.limit))
    )
    return None


class Proposal(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    id: str
    at: int
    node: str
    commands: tuple[Command | Shout, ...]
    version: int = 1
    requested_by: str = ""
    credential: bytes | None = None
    is_anonymous: bool = False
    is_untrusted: bool = False


# Patch before importing anything that is derived from the commands.
patched: Any = commands
patched.Proposal = Proposal
patched.COMMAND_VERSION = NEXT = commands.COMMAND_VERSION + 1
commands.COMMAND_SINCE[Shout] = NEXT
state_machine.HANDLERS[Shout] = _shout

from aiohttp import web  # noqa: E402

from ariacluster_node import main, node  # noqa: E402
from ariacluster_node.api.app import make_app  # noqa: E402
from ariacluster_node.api.responses import json_response  # noqa: E402
from ariacluster_node.api.services import SERVICES, Services  # noqa: E402
from ariacluster_node.state.replica import Replica  # noqa: E402
from ariacluster_node.wiring import core as wiring  # noqa: E402


class Order(msgspec.Struct):
    node: str
    limit: int
    rashly: bool = False


async def shout(request: web.Request) -> web.Response:
    order = msgspec.json.decode(await request.read(), type=Order)
    replica: Any = request.app[SERVICES].replica
    check = Replica._check_supported
    if order.rashly:
        replica._check_supported = lambda commands: None
    try:
        await replica.change(Shout(order.node, order.limit))
    finally:
        replica._check_supported = check.__get__(replica)
    return json_response({"shouted": True})


def app_of_the_next_version(services: Services, **settings: Any) -> web.Application:
    app = make_app(services, **settings)
    app.router.add_post("/shout", shout)
    return app


if __name__ == "__main__":
    patched_node: Any = node
    patched_wiring: Any = wiring
    patched_wiring.make_app = app_of_the_next_version
    patched_node.__version__ = "99.0.0"
    main.main()
