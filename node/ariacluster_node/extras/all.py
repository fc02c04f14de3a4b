"""The list of the extras."""

from ariacluster_node.extras.aria2_rpc import setup as aria2_rpc
from ariacluster_node.extras.arrivals import setup as arrivals
from ariacluster_node.extras.hf_cache import setup as hf_cache
from ariacluster_node.extras.hub_mirror import setup as hub_mirror
from ariacluster_node.wiring.core import Wiring

EXTRAS = (aria2_rpc, arrivals, hf_cache, hub_mirror)


def set_up_extras(node: Wiring) -> None:
    """Connect every extra to a node that has not started yet."""
    for extra in EXTRAS:
        extra.set_up(node)
