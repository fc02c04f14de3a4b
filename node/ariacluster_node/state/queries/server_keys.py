"""Find out whether the keys of an SFTP server can be trusted, and whether the state has room for them."""

from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands.cluster_commands import ServerKeys

MAX_FOR_STRANGERS, MAX_LEARNED, MAX_SERVERS = 250, 500, 1000
"""The numbers of known servers at which strangers' downloads, all downloads, and even owners can add no more.

No server is dropped to make room, because anybody could then make the cluster forget a key.
"""

MAX_FINGERPRINTS = 8
"""The most keys of one server. OpenSSH has three."""


def is_unowned(state: ClusterState, keys: ServerKeys) -> bool:
    """Return whether the cluster may have learned these keys through a stranger, by the rule of `trust.is_unowned`."""
    return keys.is_anonymous or any(node not in state.members for node in keys.owner_nodes)


def has_room(state: ClusterState, keys: ServerKeys, unsent: int = 0) -> bool:
    """Return whether the cluster learns the keys of one more server, after `unsent` others that it doesn't have yet."""
    return len(state.server_keys) + unsent < (MAX_FOR_STRANGERS if is_unowned(state, keys) else MAX_LEARNED)
