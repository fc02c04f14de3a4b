"""Requests to join, from nodes that don't run."""

from typing import Any

import pytest

from ariacluster.domain.member import Member
from ariacluster.protocol.codes import join_key
from ariacluster_node.cluster.join_proofs import Channel
from ariacluster_node.cluster.join_requests import JoinRequests
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, Membership
from ariacluster_node.state.commands import COMMAND_VERSION
from tests.support.fakes.site import SiteNode, identity_of


def member_named(name: str) -> Member:
    """Return a member with the id and the certificate that a `SiteNode` of this name has."""
    node_id = name * 8
    return Member(
        id=node_id,
        name=name,
        address=name,
        port=8000,
        raft_address=f"{name}:8001",
        certificate=identity_of(node_id).certificate,
        command_version=COMMAND_VERSION,
    )


def join_request(member: Member, server_certificate: bytes, *, secret: str = "", **fields: Any) -> JoinRequest:
    """Return a request that is signed by `identity_of` the member. `secret`: an invitation code or the join secret."""
    fields.setdefault("cluster_name", "default")
    channel = Channel(member.certificate, server_certificate)
    return JoinRequest(
        member=member,
        signature=identity_of(member.id).sign(channel.transcript("request")),
        proof=channel.prove("request", join_key(secret)),
        **fields,
    )


async def admit(node: SiteNode, name: str, **fields: Any) -> Membership:
    """Ask `node` to admit the node with this name."""
    member = member_named(name)
    node.site_peers.certificates[member.api_address] = member.certificate
    return (await answer(node, join_request(member, node.me.certificate, **fields))).membership


async def admit_invited(node: SiteNode, name: str, **fields: Any) -> Membership:
    """Let `node` invite the node with this name, and admit it."""
    return await admit(node, name, secret=(await node.invitations.create()).code, invited=True, **fields)


async def answer(node: SiteNode, request: JoinRequest) -> JoinResponse:
    """Return the answer of `node` to a request from the address of the request's member."""
    return await node.join_requests.answer(request, (request.member.address, 1), (node.address, 1))


def admit_without_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let members whose consensus doesn't run admit everybody, for tests of how a node chooses its cluster."""
    for name in ("_confirm_majority", "_admit"):

        async def with_log(self: JoinRequests, *args: Any, step: Any = getattr(JoinRequests, name)) -> None:  # noqa: B008
            if self._replica.status is not None:
                await step(self, *args)
            else:
                await self._local_node.update_membership(single_node=False)

        monkeypatch.setattr(JoinRequests, name, with_log)
