"""Connect aria2's RPC to a node."""

from functools import partial

import structlog
from aiohttp import web

from ariacluster_node.extras.aria2_rpc import routes
from ariacluster_node.extras.aria2_rpc.methods import Aria2Methods
from ariacluster_node.extras.aria2_rpc.notifications import Notifier
from ariacluster_node.extras.aria2_rpc.secret import MIN_CHARS, Secret
from ariacluster_node.extras.aria2_rpc.task_lists import TaskLists
from ariacluster_node.extras.aria2_rpc.tell_status import StatusReader
from ariacluster_node.lock.guess_limit import GuessLimit
from ariacluster_node.wiring.core import Wiring

log = structlog.get_logger()


def set_up(node: Wiring) -> None:
    """Register the routes of the RPC, and warn if its secret is easy to guess."""
    if 0 < len(node.settings.rpc_secret) < MIN_CHARS:
        log.warning("short RPC secret, choose a longer one with --rpc-secret", min_length=MIN_CHARS)
    node.hooks.routes.append(partial(_add_routes, node))


def _add_routes(node: Wiring, app: web.Application) -> None:
    lists = TaskLists(node.replica, node.node_status, node.clock)
    status_reader = StatusReader(node.services, lists, node.contents)
    secret = Secret(node.settings.rpc_secret, GuessLimit("rpc", node.adapters.data_folder, node.clock))
    methods = Aria2Methods(node.services, lists, status_reader, secret)
    routes.add_routes(app, methods, Notifier(node.replica))
