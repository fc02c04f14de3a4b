"""Choose the server that is asked for a model: Hugging Face, or a mirror other than this cluster's own."""

from collections.abc import Sequence
from dataclasses import dataclass

from ariacluster.domain.hub_links import DEFAULT_HUB, normalize_hub
from ariacluster.domain.member import Member
from ariacluster.domain.url_parser import PORTS, Url, split
from ariacluster.protocol.allowed_networks import LOOPBACK, contains, ip_of, is_this_machine
from ariacluster.protocol.host_check import KnownHosts, strip_port
from ariacluster.protocol.routes import HUB_MIRROR
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.handlers.lock_handlers import unowned_settings
from ariacluster_node.state.replica import Replica


@dataclass(frozen=True)
class HubChoice:
    """Users set `HF_ENDPOINT` to this cluster for all their programs. A node that obeyed it would ask itself in a circle."""

    replica: Replica
    credentials: CredentialStore
    default_hub: str
    """The node's `HF_ENDPOINT`."""
    own_names: Sequence[str]
    """The further names that the owner has given to this node."""

    def address(self, requested: str = "") -> str:
        """Return the address of the hub to ask, without a slash at its end."""
        for candidate in (requested, self.replica.state.settings.hf_endpoint, self.default_hub):
            address = normalize_hub(candidate)
            if address and not self.is_own_mirror(address):
                return address
        return DEFAULT_HUB

    def mirror_headers(self) -> tuple[str, ...]:
        """Return the headers with which the mirror asks `address()`: the setting `hf_token`, if it may be used."""
        state = self.replica.state
        # A stranger may have named his own server while the cluster was open, on a node that was removed since.
        if not (state.lock and state.settings.hf_token) or "hf_endpoint" in unowned_settings(state):
            return ()
        return (f"Authorization: Bearer {self.credentials.decrypt_secret(state.settings.hf_token)}",)

    def is_own_mirror(self, address: str) -> bool:
        """Return whether the address is that of a member's mirror. Nothing is looked up, so the member may be offline."""
        url = split(address.strip().rstrip("/"))
        if url.path != HUB_MIRROR:
            return False
        # A reverse proxy has a standard port, whatever the port of the node is.
        if url.port == PORTS.get(url.scheme) and strip_port(url.host) in map(strip_port, self.own_names):
            return True
        return any(self._leads_to(member, url) for member in self.replica.state.members.values())

    def _leads_to(self, member: Member, url: Url) -> bool:
        https = split(member.https_url)
        if url.port not in (member.port, https.port):  # The machine may also run a node of another cluster.
            return False
        is_me = member.id == self.replica.node_id
        if ip := ip_of(url.host):
            is_listed = ip in (ip_of(member.address), ip_of(https.host))
            return is_listed or contains(LOOPBACK, url.host) or (is_me and is_this_machine(url.host))
        return url.host in KnownHosts([*member.references, https.host, *(self.own_names if is_me else ())])
