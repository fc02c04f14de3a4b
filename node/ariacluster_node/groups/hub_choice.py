"""Choose the server that is asked for a model: Hugging Face, or a hub mirror other than this cluster's own."""

from collections.abc import Sequence
from dataclasses import dataclass

from ariacluster.domain.hub_links import DEFAULT_HUB, normalize_hub
from ariacluster.domain.member import Member
from ariacluster.domain.url_parser import PORTS, Url, split
from ariacluster.protocol.allowed_networks import LOOPBACK, contains, ip_of, is_this_machine
from ariacluster.protocol.host_check import KnownHosts, strip_port
from ariacluster.protocol.routes import HUB_MIRROR
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.replica import Replica


@dataclass(frozen=True)
class HubChoice:
    """Chooses the Hugging Face server that this node asks for models, and never chooses the cluster's own hub mirror.

    Users set `HF_ENDPOINT` to this cluster for all their programs. A node that followed that variable would ask itself.
    """

    replica: Replica
    credentials: CredentialStore
    default_hub: str
    """The value of `HF_ENDPOINT` in this node's environment."""
    own_names: Sequence[str]
    """The additional host names that the owner has given to this node (`allow_host`)."""

    def address(self, requested: str = "") -> str:
        """Return the address of the hub to ask, without a trailing slash.

        The order of preference is `requested`, the setting `hf_endpoint`, this node's `HF_ENDPOINT`, and Hugging Face itself.
        """
        for candidate in (requested, self.replica.state.settings.hf_endpoint, self.default_hub):
            address = normalize_hub(candidate)
            if address and not self.is_own_hub_mirror(address):
                return address
        return DEFAULT_HUB

    def hub_mirror_headers(self) -> tuple[str, ...]:
        """Return the headers that the cluster's hub mirror sends to the hub: the setting `hf_token`, if it is set."""
        state = self.replica.state
        if not state.settings.hf_token:
            return ()
        return (f"Authorization: Bearer {self.credentials.decrypt_secret(state.settings.hf_token)}",)

    def is_own_hub_mirror(self, address: str) -> bool:
        """Return whether the address leads to the Hugging Face mirror of a node of this cluster.

        No name is looked up and no request is sent, so this also works for a node that is offline.
        """
        url = split(address.strip().rstrip("/"))
        if url.path != HUB_MIRROR:
            return False
        # A reverse proxy has a standard port, whatever the port of the node is.
        if url.port == PORTS.get(url.scheme) and strip_port(url.host) in map(strip_port, self.own_names):
            return True
        return any(self._leads_to(member, url) for member in self.replica.state.members.values())

    def _leads_to(self, member: Member, url: Url) -> bool:
        https = split(member.https_url)
        # The port must match, too, because the same machine may also run a node of another cluster.
        if url.port not in (member.port, https.port):
            return False
        is_me = member.id == self.replica.node_id
        if ip := ip_of(url.host):
            is_listed = ip in (ip_of(member.address), ip_of(https.host))
            return is_listed or contains(LOOPBACK, url.host) or (is_me and is_this_machine(url.host))
        return url.host in KnownHosts([*member.references, https.host, *(self.own_names if is_me else ())])
