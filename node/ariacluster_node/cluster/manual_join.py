"""Carry out `ariacluster join`: find the other cluster, decide which side moves, ask the user, and move."""

import asyncio
import hashlib
import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import (
    AriaClusterError,
    ConfigError,
    Conflict,
    InvalidInput,
    NotFound,
    NotReady,
)
from ariacluster.domain.member import host_port
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import message, split, to_text
from ariacluster.node_settings import ADDRESS_SEPARATOR, parse_join_target
from ariacluster.protocol.joining import JoinResource
from ariacluster.timing import loop_time
from ariacluster_node.cluster import cluster_choice
from ariacluster_node.cluster.bootstrap import LISTEN_S, POLL_INTERVAL_S, Bootstrap
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.invitations import Invitations
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.peers.network_paths import MISSING_AFTER_S, MissingPath
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.path_advice import describe_missing_path
from ariacluster_node.state.replica import Replica

SEARCH_S = 2 * LISTEN_S
"""Seconds to wait for mDNS answers. The node may have started a moment ago."""

SETTLE_S = 8.0
"""Seconds to wait until a node that has just started has a leader, or has given up on one."""

WORKING_TIMEOUT_S = 2 * MISSING_AFTER_S
"""Further seconds to wait until an admitted node works: enough to learn that it has no path to the leader."""

RENAMES_SINCE = 4
"""The command version from which a node takes the name of the cluster that it moves into."""

_NOT_ALLOWED = (Cause.NEEDS_INVITATION, Cause.WRONG_CODE, Cause.WRONG_SECRET)
"""The refusals that an admin of the other cluster can lift by entering this node's code."""


@dataclass(frozen=True)
class ManualJoin:
    """Joins the cluster that a user names. This node may already have a cluster of its own, or still be without one."""

    local_node: LocalNode
    replica: Replica
    discovered: DiscoveredNodes
    bootstrap: Bootstrap
    cluster_merge: ClusterMerge
    invitations: Invitations
    node_status: NodeStatuses
    peer_client: PeerClient

    async def join(self, target: str, confirm: str) -> JoinResource:
        """Join the cluster of `target`, or return what the user has to do first; see `JoinBody` and `JoinResource`.

        Raises `NotFound` if there is no such cluster, and `Conflict` or `Forbidden` if it doesn't admit this node. Also
        raises `Conflict` if this node is a member, but can't work.
        """
        if self.discovered.only is not None:
            raise Conflict("cluster.private")
        try:
            address, code = parse_join_target(target)
        except ConfigError as error:
            raise InvalidInput(error.message, field="target") from None
        await self._wait_until_settled()
        other = await (self._contact(address) if address else self._search())
        if other.cluster_id == self.local_node.cluster_id:
            await self._return_to(other, code)
            await self._wait_until_working(other.cluster_id)
            return self._joined()
        is_reversed = not self._moves_into(other, code)
        if is_reversed and (entrance := await self._find_entrance(other)):
            return await self._ask_other_side(other, entrance)
        if other.cluster_id in (self.local_node.cluster_id, self.cluster_merge.destination):
            # An admin has entered the code meanwhile, and the node has begun to move by itself.
            await self._wait_until_working(other.cluster_id)
            return self._joined()
        expected = self._confirmation(other)
        if confirm and confirm != expected:
            raise Conflict("refused.access_changed", field="confirm")
        if not confirm and (consequences := self._consequences(other)):
            reasons = [message("join.moves_instead", node=other.node_name)] if is_reversed else []
            return _resource("question", [*reasons, *consequences], confirm=expected)
        if not code:
            return await self._join_without_invitation(other)
        await self._move(other, code)
        return self._joined()

    async def _join_without_invitation(self, other: NodeInfo) -> JoinResource:
        """Join unasked, or with this node's code if an admin has entered it there. Otherwise, return the code to show."""
        code = await self.bootstrap.own_code.get()
        if self.local_node.is_alone and not self._has_left(other) and await self._is_admitted(other, ""):
            return self._joined()
        if other.inviting and await self._is_admitted(other, code):
            await self.bootstrap.own_code.renew()
            return self._joined()
        sentences = [message("join.show_code", node=other.node_name)]
        return _resource("code", sentences, command=f"ariacluster allow {code}", machine=other.node_name)

    async def _is_admitted(self, other: NodeInfo, code: str) -> bool:
        """Move into the cluster of `other`, and return True. Return False if either side lacks the right to that."""
        try:
            await self._move(other, code)
        except AriaClusterError as error:
            if cause_of(error.message) not in _NOT_ALLOWED:
                raise
            return False
        return True

    # -- find the other cluster -----------------------------------------------------------------------------------

    async def _wait_until_settled(self) -> None:
        """Wait until this node has read its log. Before that, its cluster looks smaller than it is."""

        def is_settled() -> bool:
            return self.local_node.membership is None or self.replica.ready or self.replica.standalone

        # A node without a path to its leader never gets the log, and `_wait_until_working` says so.
        if not await _wait_until(is_settled, SETTLE_S) and not self.node_status.leader_of_others:
            raise NotReady("cluster.catching_up")

    async def _contact(self, target: str) -> NodeInfo:
        """Return the node at `HOST:PORT`, or at the first of an invitation's addresses that answers."""
        addresses = target.split(ADDRESS_SEPARATOR)
        resolved = [found for address in addresses for found in await _resolve(address)]
        answers = await self.discovered.exchange_nodes(resolved)
        # This machine may have the same address in its network as the other machine has in its own.
        others = [node for node in answers if node.node_id != self.local_node.member.id]
        if answers and not others and len(addresses) == 1:
            raise Conflict("join.own_address", address=target, field="target")
        other = others[0] if others else await self._contact_discovered(addresses[0], resolved)
        if not other.cluster_id:
            raise Conflict("join.no_cluster_there", node=other.node_name)
        return other

    async def _contact_discovered(self, address: str, resolved: list[str]) -> NodeInfo:
        """Search the LAN for the node that doesn't answer at `HOST:PORT`, and return a node of its cluster that answers.

        The host may be the name of a node, which DNS often doesn't know. Or that node has a firewall, and another one hasn't.
        """
        name = address.rpartition(":")[0]

        def meant() -> list[NodeInfo]:
            return [node for node in self.discovered.nodes() if node.node_name == name or node.api_address in resolved]

        self.discovered.query()
        await _wait_until(meant, SEARCH_S)
        if not (nodes := meant()):
            raise await self._no_answer(address, is_known_host=bool(resolved))
        if self.discovered.linked_at(nodes[0].api_address):
            return nodes[0]
        cluster_id = nodes[0].cluster_id
        nodes += [node for node in self.discovered.nodes() if cluster_id and node.cluster_id == cluster_id]
        if answers := await self._ask(nodes):
            return answers[0]
        raise await self._blocked(nodes[0])

    async def _ask(self, nodes: list[NodeInfo]) -> list[NodeInfo]:
        """Return the current descriptions of those nodes that answer. Behind NAT, a different node may have their address."""
        wanted = {node.node_id for node in nodes}
        answers = await self.discovered.exchange_nodes(node.api_address for node in nodes)
        return [node for node in answers if node.node_id in wanted]

    async def _no_answer(self, address: str, *, is_known_host: bool) -> NotFound:
        reason = message("join.no_answer", address=address)
        if not is_known_host:
            return NotFound(reason, field="target")
        return await self._with_other_way(
            message("join.unreachable", reason=reason, advice=cluster_choice.advise_opening(address))
        )

    async def _blocked(self, other: NodeInfo) -> NotFound:
        own = self.local_node.announcement()
        reason = cluster_choice.describe_blocked(own, other)
        can_come = own.cluster_id not in other.unreachable and (own.locked or not other.locked)
        return await self._with_other_way(reason) if can_come else NotFound(reason, field="target")

    async def _with_other_way(self, reason: str) -> NotFound:
        """Return the error that this node can't connect, with the command by which the other machine connects to this one."""
        if self.local_node.membership is None:
            return NotFound(reason, field="target")
        command = self.invitations.join_command(await self.invitations.own_addresses())
        return NotFound(
            "join.other_way", reason=reason, command=command, node=self.local_node.member.name, field="target"
        )

    async def _search(self) -> NodeInfo:
        """Return a node of the only other cluster on the network. If there is none, return another node of this cluster."""
        self.discovered.query()
        await _wait_until(self.cluster_merge.other_clusters, SEARCH_S)
        own = self.local_node.announcement()
        # An announcement outlives its node by a minute, so only the nodes that answer count.
        nodes = [node for node in self.discovered.nodes() if node.cluster_name == own.cluster_name]
        answers = await self._ask(nodes)
        by_cluster = {node.cluster_id: node for node in answers if node.cluster_id}
        member = by_cluster.pop(own.cluster_id, None)
        if len(by_cluster) > 1:
            choices = [f"`{cluster_choice.join_command(node)}` ({node.node_name})" for node in by_cluster.values()]
            raise Conflict("join.several", n=len(choices), choices=choices, field="target")
        if found := next(iter(by_cluster.values()), member):
            return found
        if silent := self.cluster_merge.other_clusters():
            raise await self._blocked(silent[0][0])
        raise NotFound("join.none_found", field="target")

    # -- decide ---------------------------------------------------------------------------------------------------

    def _has_left(self, other: NodeInfo) -> bool:
        """Return whether this node has been in the cluster of `other` before. Only a code leads back there."""
        own = self.local_node.membership
        return own is not None and other.cluster_id in own.predecessors

    def _moves_into(self, other: NodeInfo, code: str) -> bool:
        """Return whether this node moves into the cluster of `other`. If not, the other cluster has to move here."""
        has_nothing_to_lose = self.local_node.is_unused and not self.local_node.has_password
        if self.local_node.membership is None or has_nothing_to_lose or code or self._has_left(other):
            return True
        return cluster_choice.moves_into(self.local_node.announcement(), other)

    async def _find_entrance(self, other: NodeInfo) -> NodeInfo | None:
        """Return a node of this cluster to which `other` can connect, or None if this cluster has to move instead.

        Raises `Conflict` if there is no such node, and this cluster must stay.
        """
        own = self.local_node.announcement()
        if reachable := await self.peer_client.ask_way_back(other.api_address, own):
            return reachable[0]
        if cluster_choice.may_move_instead(own, other):
            return None
        text = "join.cannot_come_to_locked" if own.locked and not other.locked else "join.cannot_come"
        raise Conflict(text, node=other.node_name, reason=cluster_choice.describe_blocked(other, own))

    async def _ask_other_side(self, other: NodeInfo, entrance: NodeInfo) -> JoinResource:
        """Return the command that the user must run on the other node to move it into this cluster.

        `entrance` is a node of this cluster, at the address at which the other node reaches it. The command
        contains a new invitation.
        """
        own = self.local_node.announcement()
        if own.standalone:
            raise Conflict("join.no_majority", node=own.node_name)
        command = (await self.invitations.create(entrance.api_address)).command
        reason = "join.other_is_open" if own.locked and not other.locked else "join.other_is_smaller"
        sentences = [message(reason, nodes=self._names_in(other)), message("join.run_there", node=other.node_name)]
        return _resource("elsewhere", sentences, command=command, machine=other.node_name)

    def _moves_alone(self, other: NodeInfo) -> bool:
        """Return whether this node would leave the other members of its cluster behind.

        Moving them along takes a majority. A return to a former cluster is always made alone.
        """
        return not self.replica.ready or not self.replica.has_leader or self._has_left(other)

    def _confirmation(self, other: NodeInfo) -> str:
        """Return the token with which the user confirms the move.

        It is a digest of the two clusters and of who moves, so a confirmation is void if any of that has changed since the
        question.
        """
        facts = self.local_node.cluster_id, other.cluster_id, self.local_node.access.version, self._moves_alone(other)
        return hashlib.sha256(repr(facts).encode()).hexdigest()[:16]

    def _names_in(self, other: NodeInfo) -> list[str]:
        """Return the names of the nodes in the cluster of `other`."""
        nodes = {node.node_id: node for node in self.discovered.nodes() if node.cluster_id == other.cluster_id}
        return sorted(node.node_name for node in (nodes | {other.node_id: other}).values())

    def _consequences(self, other: NodeInfo) -> list[str]:
        """Return messages that tell the user what moves and what is lost. Empty if the node has nothing to lose."""
        local_node, state = self.local_node, self.replica.state
        if local_node.membership is None or (local_node.is_unused and not local_node.has_own_setup):
            return []
        me = local_node.member
        companions = [member for member in state.members.values() if member.id != me.id]
        companions.sort(key=lambda member: member.name)
        moves_alone = self._moves_alone(other)
        moving = [me] if moves_alone else [me, *companions]
        names = [f"{member.name} ({member.address})" for member in moving]
        others = self._names_in(other)
        sentences = [message("join.moves", nodes=names, n=len(names), others=others, address=other.address)]
        if companions and moves_alone:
            behind = [member.name for member in companions]
            sentences.append(message("join.left_behind", nodes=behind, n=len(behind)))
        elif companions:
            sentences.append("join.full_access")
        if state.tasks:
            sentences.append(message("join.downloads_move", n=len(state.tasks)))
        sentences.append("join.history_lost")
        changed = state.settings.changed_fields(ClusterSettings())
        # The other cluster accepts only `torrent_nodes`; see `restrict_import`.
        if combined := [name for name in changed if name == "torrent_nodes"]:
            sentences.append(message("join.settings_combined", names=combined, node=other.node_name))
        if lost := [name for name in changed if name not in combined]:
            sentences.append(message("join.settings_lost", names=lost, node=other.node_name))
        if local_node.lock.password_hash or local_node.lock.program_tokens:
            sentences.append(message("join.password_lost", node=other.node_name))
        return sentences

    # -- move -----------------------------------------------------------------------------------------------------

    async def _move(self, other: NodeInfo, code: str) -> None:
        """Move into the cluster of `other`, and return once this node works there."""
        deadline = loop_time() + SETTLE_S
        while True:
            try:
                await self._try_to_move(other, code)
                break
            except AriaClusterError as error:
                # The node may have begun the same move by itself, which makes the second attempt fail.
                if other.cluster_id in (self.local_node.cluster_id, self.cluster_merge.destination):
                    break
                # A single node admits nobody for a moment while it asks to join another cluster, such as this one.
                if not isinstance(error, NotReady) or loop_time() > deadline:
                    raise
            await asyncio.sleep(POLL_INTERVAL_S)
        await self._wait_until_working(other.cluster_id)

    async def _try_to_move(self, other: NodeInfo, code: str) -> None:
        if self._moves_alone(other):
            response = await self.bootstrap.request_join(other.api_address, code=code, cluster_name=other.cluster_name)
            if not self.bootstrap.adopt(response.membership):
                await self.cluster_merge.move_alone(response.membership)
        else:
            if other.cluster_name != self.local_node.cluster_name:
                self._require_renamable_members()
            await self.cluster_merge.merge_into((other,), code, self.local_node.access.version)

    def _require_renamable_members(self) -> None:
        """Raise `Conflict` if a member would keep its cluster's old name after the move, and then refuse to start."""
        for member in self.replica.committed.members.values():
            if member.command_version < RENAMES_SINCE:
                raise Conflict("join.too_old", version=member.version, node=member.name)

    async def _return_to(self, member: NodeInfo, code: str) -> None:
        """Ask a member of this node's own cluster to admit this node again.

        That is needed if this node was removed, or doesn't know the present members. Otherwise, nothing happens.
        """
        if self.replica.has_leader and not self.replica.exclusion:
            return
        response = await self.bootstrap.request_join(member.api_address, code=code, pinned=not code)
        if response.membership.cluster_id == self.local_node.cluster_id:
            self.local_node.learn(response.membership)

    async def _wait_until_working(self, cluster_id: str) -> None:
        """Wait until this node works in the cluster that has admitted it. Raises `Conflict` with the reason if it can't."""

        def works() -> bool:
            self.node_status.keep_watching()
            return self.local_node.cluster_id == cluster_id and self._leader_has_report()

        # At first, a missing path is no reason to give up, because the user may have just opened the firewall.
        if await _wait_until(works, SETTLE_S):
            return
        await _wait_until(lambda: works() or self._missing_path_to_leader(), WORKING_TIMEOUT_S)
        if works():
            return
        if self.local_node.cluster_id != cluster_id:
            raise NotReady("merge.in_progress")
        path = self._missing_path_to_leader()
        reason = describe_missing_path(path) if path else "join.no_report"
        raise Conflict("join.cannot_work", node=self.local_node.member.name, reason=reason)

    def _leader_has_report(self) -> bool:
        """Return whether this node has registered, and the leader gets its status reports. Only then does it get work."""
        local_node, replica, leader = self.local_node, self.replica, self.local_node.leader()
        is_listed = local_node.has_registered and local_node.member.id in replica.committed.members
        if not (is_listed and replica.ready and leader):
            return False
        # The leader sends its own report only in answer to one of this node.
        return leader.id == local_node.member.id or self.node_status.is_online(leader.id)

    def _missing_paths(self) -> list[MissingPath]:
        return [path for path in self.node_status.missing_paths if self.local_node.member.id in path.nodes]

    def _missing_path_to_leader(self) -> MissingPath | None:
        leader = self.local_node.leader()
        leader_id = leader.id if leader else self.node_status.leader_of_others
        return next((path for path in self._missing_paths() if leader_id in path.nodes), None)

    def _joined(self) -> JoinResource:
        me = self.local_node.member
        others = sorted(member.name for member in self.replica.committed.members.values() if member.id != me.id)
        done = message("join.done", node=me.name, others=others)
        # The path to the leader has just worked, but may still be listed for a moment.
        missing = [path for path in self._missing_paths() if path != self._missing_path_to_leader()]
        return _resource("joined", [done, *map(describe_missing_path, missing)])


async def _wait_until(condition: Callable[[], object], timeout_s: float) -> bool:
    """Poll until `condition` returns a true value. Return False if that doesn't happen within the timeout."""
    try:
        async with asyncio.timeout(timeout_s):
            while not condition():  # noqa: ASYNC110  # no event reports these conditions
                await asyncio.sleep(POLL_INTERVAL_S)
    except TimeoutError:
        return False
    return True


async def _resolve(address: str) -> list[str]:
    """Resolve the host in `HOST:PORT`, and return one `IP:PORT` for each of its addresses. Empty if the name is unknown."""
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(SEARCH_S):
            found = await asyncio.get_running_loop().getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    # `getnameinfo` is used because it keeps the scope of a link-local address, as in `fe80::1%eth0`.
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    return [host_port(socket.getnameinfo(target, numeric)[0], int(port)) for *_, target in found]


def _resource(
    outcome: Literal["joined", "question", "elsewhere", "code"], sentences: list[str], **details: str
) -> JoinResource:
    return JoinResource(
        outcome=outcome,
        sentences=[to_text(sentence) for sentence in sentences],
        sentence_codes=[code for code, _ in map(split, sentences)],
        sentence_values=[values for _, values in map(split, sentences)],
        **details,
    )
