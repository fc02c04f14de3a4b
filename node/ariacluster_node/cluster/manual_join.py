"""Carry out `ariacluster join`: find the other cluster, decide which side moves, ask the user, and move."""

import asyncio
import hashlib
import socket
from collections.abc import Callable
from typing import Literal

from ariacluster.domain.errors import (
    AriaClusterError,
    ConfigError,
    Conflict,
    InvalidInput,
    NotFound,
    NotReady,
)
from ariacluster.domain.member import host_port
from ariacluster.domain.settings import ClusterSettings, needs_owner
from ariacluster.messages import message, split, to_text
from ariacluster.node_settings import parse_join_target
from ariacluster.protocol.joining import JoinResource
from ariacluster_node.cluster import cluster_choice
from ariacluster_node.cluster.bootstrap import LISTEN_S, POLL_INTERVAL_S, Bootstrap
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.invitations import Invitations
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import MERGE_TIMEOUT_S, ClusterMerge
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.state.replica import Replica

SEARCH_S = 2 * LISTEN_S
"""Seconds to wait for mDNS answers. The node may have started a moment ago."""

SETTLE_S = 8.0
"""Seconds to wait until a node that has just started has a leader, or has given up on one."""


class ManualJoin:
    """Joins the cluster that a user names. This node may already have a cluster of its own, or still be without one."""

    def __init__(
        self,
        local_node: LocalNode,
        replica: Replica,
        discovered: DiscoveredNodes,
        bootstrap: Bootstrap,
        cluster_merge: ClusterMerge,
        invitations: Invitations,
    ) -> None:
        self._local_node = local_node
        self._replica = replica
        self._discovered = discovered
        self._bootstrap = bootstrap
        self._cluster_merge = cluster_merge
        self._invitations = invitations

    async def join(self, target: str, confirm: str) -> JoinResource:
        """Join the cluster of `target`, or return what the user has to do first; see `JoinBody` and `JoinResource`.

        Raises `NotFound` if there is no such cluster, and `Conflict` or `Forbidden` if it doesn't admit this node.
        """
        if self._discovered.only is not None:
            raise Conflict("cluster.private")
        try:
            address, code = parse_join_target(target)
        except ConfigError as error:
            raise InvalidInput(error.message, field="target") from None
        await self._wait_until_settled()
        other = await (self._contact(address) if address else self._search())
        if other.cluster_id == self._local_node.cluster_id:
            await self._return_to(other, code)
            return self._joined()
        if not self._moves_into(other, code):
            return await self._ask_other_side(other)
        if not code and (other.locked or self._has_left(other)):
            raise Conflict("join.needs_invitation", staying=other.node_name, moving=self._local_node.member.name)
        expected = self._confirmation(other)
        if confirm and confirm != expected:
            raise Conflict("refused.access_changed", field="confirm")
        if not confirm and (consequences := self._consequences(other)):
            return _resource("question", consequences, confirm=expected)
        await self._move(other, code)
        return self._joined()

    # -- find the other cluster -----------------------------------------------------------------------------------

    async def _wait_until_settled(self) -> None:
        """Wait until this node has read its log. Before that, its cluster looks smaller than it is."""

        def is_settled() -> bool:
            return self._local_node.membership is None or self._replica.ready or self._replica.standalone

        if not await _wait_until(is_settled, SETTLE_S):
            raise NotReady("cluster.catching_up")

    async def _contact(self, address: str) -> NodeInfo:
        """Return the node at `HOST:PORT`. The host may also be the name of a node, which DNS often doesn't know."""
        host = address.rpartition(":")[0]
        answers = await self._discovered.exchange_nodes(await _resolve(address))
        if not answers:
            named = await self._find_named(host)
            answers = await self._discovered.exchange_nodes(node.api_address for node in named)
        if not answers:
            raise NotFound("join.no_answer", address=address, field="target")
        other = answers[0]
        if other.node_id == self._local_node.member.id:
            raise Conflict("join.own_address", address=address, field="target")
        if other.cluster_name != self._local_node.cluster_name:
            raise Conflict("join.other_name", name=other.cluster_name)
        if not other.cluster_id:
            raise Conflict("join.no_cluster_there", node=other.node_name)
        return other

    async def _find_named(self, name: str) -> list[NodeInfo]:
        """Search the LAN for nodes with this name. Returns an empty list if none appears within `SEARCH_S`."""

        def named() -> list[NodeInfo]:
            return [node for node in self._discovered.nodes() if node.node_name == name]

        self._discovered.query()
        return named() if await _wait_until(named, SEARCH_S) else []

    async def _search(self) -> NodeInfo:
        """Return a node of the only other cluster on the network. If there is none, return another node of this cluster."""
        self._discovered.query()
        await _wait_until(self._cluster_merge.other_clusters, SEARCH_S)
        own = self._local_node.announcement()
        # An announcement outlives its node by a minute, so only the nodes that answer count.
        answers = await self._discovered.exchange_nodes(
            node.api_address for node in self._discovered.nodes() if node.cluster_name == own.cluster_name
        )
        by_cluster = {node.cluster_id: node for node in answers if node.cluster_id}
        member = by_cluster.pop(own.cluster_id, None)
        if len(by_cluster) > 1:
            choices = [f"`{cluster_choice.join_command(node)}` ({node.node_name})" for node in by_cluster.values()]
            raise Conflict("join.several", n=len(choices), choices=choices, field="target")
        if found := next(iter(by_cluster.values()), member):
            return found
        raise NotFound("join.none_found", field="target")

    # -- decide ---------------------------------------------------------------------------------------------------

    def _has_left(self, other: NodeInfo) -> bool:
        """Return whether this node has been in the cluster of `other` before. Only an invitation leads back there."""
        own = self._local_node.membership
        return own is not None and other.cluster_id in own.predecessors

    def _moves_into(self, other: NodeInfo, code: str) -> bool:
        """Return whether this node moves into the cluster of `other`. If not, the other cluster has to move here."""
        if self._local_node.membership is None:
            return True
        if code and (other.locked or self._has_left(other)):
            return True
        return cluster_choice.moves_into(self._local_node.announcement(), other)

    async def _ask_other_side(self, other: NodeInfo) -> JoinResource:
        """Return the command that the user must run on the other node to move it into this cluster.

        If this cluster is locked, the command contains a new invitation.
        """
        own = self._local_node.announcement()
        if own.standalone:
            raise Conflict("join.no_majority", node=own.node_name)
        command = (await self._invitations.create()).command if own.locked else cluster_choice.join_command(own)
        reason = "join.other_is_open" if own.locked and not other.locked else "join.other_is_smaller"
        sentences = [message(reason, nodes=self._names_in(other)), message("join.run_there", node=other.node_name)]
        return _resource("elsewhere", sentences, command=command, machine=other.node_name)

    def _moves_alone(self, other: NodeInfo) -> bool:
        """Return whether this node would leave the other members of its cluster behind.

        Moving them along takes a majority. A return to a former cluster is always made alone.
        """
        return not self._replica.ready or not self._replica.has_leader or self._has_left(other)

    def _confirmation(self, other: NodeInfo) -> str:
        """Return the token with which the user confirms the move.

        It is a digest of the two clusters and of who moves, so a confirmation is void if any of that has changed since the
        question.
        """
        facts = self._local_node.cluster_id, other.cluster_id, self._local_node.access.version, self._moves_alone(other)
        return hashlib.sha256(repr(facts).encode()).hexdigest()[:16]

    def _names_in(self, other: NodeInfo) -> list[str]:
        """Return the names of the nodes in the cluster of `other`."""
        nodes = {node.node_id: node for node in self._discovered.nodes() if node.cluster_id == other.cluster_id}
        return sorted(node.node_name for node in (nodes | {other.node_id: other}).values())

    def _consequences(self, other: NodeInfo) -> list[str]:
        """Return messages that tell the user what moves and what is lost. Empty if the node has nothing to lose."""
        local_node, state = self._local_node, self._replica.state
        is_locked = local_node.lock is not None
        if local_node.membership is None or (local_node.is_unused and not is_locked):
            return []
        own = local_node.announcement()
        if own.single_node and cluster_choice.unite_by_themselves(own, other):
            return []  # The node is about to move by itself, whatever the user would answer.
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
        elif companions and other.locked:
            sentences.append("join.full_access")
        if state.tasks:
            sentences.append(message("join.downloads_move", n=len(state.tasks)))
        if state.tasks and other.locked and not is_locked:
            sentences.append("join.downloads_paused")
        sentences.append("join.history_lost")
        if changed := state.settings.changed_fields(ClusterSettings()):
            text = "join.settings_lost" if other.locked else "join.settings_combined"
            sentences.append(message(text, names=changed, node=other.node_name))
        if not other.locked and (lost := list(filter(needs_owner, changed))):
            sentences.append(message("join.settings_lost", names=lost, node=other.node_name))
        if is_locked:
            sentences.append(message("join.password_lost", node=other.node_name))
        return sentences

    # -- move -----------------------------------------------------------------------------------------------------

    async def _move(self, other: NodeInfo, code: str) -> None:
        """Move into the cluster of `other`, and return once this node works there."""
        try:
            if self._moves_alone(other):
                into = (await self._bootstrap.request_join(other.api_address, code=code)).membership
                if not self._bootstrap.adopt(into):
                    await self._cluster_merge.move_alone(into)
            else:
                await self._cluster_merge.merge_into((other,), code, self._local_node.access.version)
        except AriaClusterError:
            # The node may have begun the same move by itself, which makes the second attempt fail.
            if other.cluster_id not in (self._local_node.cluster_id, self._cluster_merge.destination):
                raise
        await self._wait_until_member(other.cluster_id)

    async def _return_to(self, member: NodeInfo, code: str) -> None:
        """Ask a member of this node's own cluster to admit this node again.

        That is needed if this node was removed, or doesn't know the present members. Otherwise, nothing happens.
        """
        if self._replica.has_leader and not self._replica.exclusion:
            return
        response = await self._bootstrap.request_join(member.api_address, code=code, pinned=not code)
        if response.membership.cluster_id == self._local_node.cluster_id:
            self._local_node.learn(response.membership)
        await self._wait_until_member(member.cluster_id)

    async def _wait_until_member(self, cluster_id: str) -> None:
        local_node, replica = self._local_node, self._replica

        def is_member() -> bool:
            is_listed = local_node.has_registered and local_node.member.id in replica.committed.members
            return local_node.cluster_id == cluster_id and is_listed and replica.ready and replica.has_leader

        if not await _wait_until(is_member, MERGE_TIMEOUT_S):
            raise NotReady("merge.in_progress")

    def _joined(self) -> JoinResource:
        me = self._local_node.member
        others = sorted(member.name for member in self._replica.committed.members.values() if member.id != me.id)
        return _resource("joined", [message("join.done", node=me.name, others=others)])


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
    except (OSError, UnicodeError):
        return []
    # `getnameinfo` is used because it keeps the scope of a link-local address, as in `fe80::1%eth0`.
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    return [host_port(socket.getnameinfo(target, numeric)[0], int(port)) for *_, target in found]


def _resource(
    outcome: Literal["joined", "question", "elsewhere"], sentences: list[str], **details: str
) -> JoinResource:
    return JoinResource(
        outcome=outcome,
        sentences=[to_text(sentence) for sentence in sentences],
        sentence_codes=[code for code, _ in map(split, sentences)],
        sentence_values=[values for _, values in map(split, sentences)],
        **details,
    )
