"""Create invitations: codes with which one new node can join a cluster, and keep this node's own code.

The new node proves that it knows the code (`join_proofs.py`), a member checks the proof (`join_requests.py`), and the command
`Admit` uses the invitation up (`state/handlers/member_handlers.py`).
"""

import asyncio
import secrets
import shlex
from contextlib import suppress
from datetime import UTC, datetime

from ariacluster.domain.errors import StartFailed
from ariacluster.domain.member import host_port
from ariacluster.host.networks import is_tunnel_address
from ariacluster.node_settings import ADDRESS_SEPARATOR, Settings
from ariacluster.protocol.cluster_resources import InvitationResource
from ariacluster.protocol.codes import join_key, new_code
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.state.commands import Invite
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock

INVITATION_MS = 3_600_000
"""Time for which an invitation is valid: enough to install the program on the new machine."""


class OwnCode:
    """The code that this node shows while it is alone. It outlasts a restart, and is replaced after its use."""

    def __init__(self, data_folder: DataFolder) -> None:
        self._data_folder = data_folder
        self._code = ""
        self._loading = asyncio.Lock()

    async def get(self) -> str:
        """Return the code. Only the node's admins may see it, because it lets another cluster take the node over."""
        async with self._loading:
            self._code = self._code or await self._data_folder.code()
            if not self._code:
                await self.renew()
        return self._code

    async def renew(self) -> None:
        """Replace the code. If the disk is full, the new one lasts only until the next start."""
        self._code = new_code()
        with suppress(StartFailed):
            await self._data_folder.save_code(self._code)


class Invitations:
    """Creates invitations to this node's cluster, for `ariacluster cluster invite` and `ariacluster join`."""

    def __init__(self, local_node: LocalNode, replica: Replica, clock: Clock, node_status: NodeStatuses) -> None:
        self._local_node = local_node
        self._replica = replica
        self._clock = clock
        self._node_status = node_status

    async def create(self, api_address: str = "") -> InvitationResource:
        """Create an invitation for one node, with the command to run there.

        The cluster stores only a hash of the code, so the code can't be shown again. `api_address` is where the other
        machine reaches this cluster, if that is known.
        """
        code = secrets.token_hex(12)
        expires_at = self._clock.now() + INVITATION_MS
        await self._replica.change(Invite(join_key(code), expires_at))
        command = self.join_command(f"{api_address or await self.own_addresses()}/{code}")
        return InvitationResource(command=command, code=code, expires_at=datetime.fromtimestamp(expires_at / 1000, UTC))

    async def own_addresses(self) -> str:
        """Return the target for `ariacluster join` that leads to this cluster from this node's LAN and from its VPNs."""
        me = self._local_node.member
        tunnels = [host for host in me.addresses if await asyncio.to_thread(is_tunnel_address, host)]
        # The first address that answers is used. VPNs come first, because another house may have the LAN's, too.
        hosts = dict.fromkeys([*tunnels, me.address])
        return ADDRESS_SEPARATOR.join([*(host_port(host, me.port) for host in hosts), *self._open_members()[:1]])

    def _open_members(self) -> list[str]:
        """Return the API addresses of the members that this node has to call back, because it is behind a firewall or NAT.

        They do take connections, and accept this node's invitations.
        """
        me = self._local_node.member.id
        return [
            view.member.api_address
            for view in self._node_status.views()
            if view.online and view.report and (route := view.report.routes.get(me)) and route.is_call_back
        ]

    def join_command(self, target: str) -> str:
        """Return the command with which another machine joins this cluster at `target`."""
        command = ["ariacluster", "join", target]
        if self._local_node.cluster_name != Settings().cluster:
            command += ["--cluster", self._local_node.cluster_name]
        return shlex.join(command)
