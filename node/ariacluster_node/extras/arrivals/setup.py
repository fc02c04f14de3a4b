"""Connect the arrival command to a node."""

from ariacluster_node.extras.arrivals.arrival_command import Arrivals
from ariacluster_node.wiring.core import Wiring


def set_up(node: Wiring) -> None:
    """Register the service that runs the command."""
    arrivals = Arrivals(node.settings, node.replica, node.adapters.stored_files, node.listings, node.clock)
    node.hooks.node_services.append(arrivals.run)
