"""What ends with a removal, and the leader's notice to the removed node."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Forbidden
from ariacluster_node.state.commands import Unregister
from tests.support.fakes.site import FakeSite, identity_of


@pytest.fixture
async def removed():
    """Return a node that has not seen its removal, and the leader's notice of it."""
    site = await FakeSite.with_nodes("abc")
    leader, node, notices = site.leader(), site.nodes["c"], []
    site.consensus.cut(node.me.id)
    await leader.replica.change(Unregister(node.me.id))

    async def keep(_address, notice):
        notices.append(notice)

    site.peers.tell_removal = keep
    await leader.removed_access._tell(node.local_node.announcement())
    return node, *notices


async def test_invitations_end_because_the_removed_node_knows_their_keys():
    site = await FakeSite.with_nodes("abc")
    leader = site.leader()
    await leader.invitations.create()
    await leader.replica.change(Unregister(site.nodes["c"].me.id))
    await leader.removed_access.end()
    assert [invitation.expires_at for invitation in leader.replica.committed.invitations.values()] == [0]


async def test_notice_of_a_member_ends_the_membership(removed):
    node, notice = removed
    node.removed_access.accept(notice)
    assert node.replica.was_removed


async def test_forged_notice_is_refused(removed):
    node, notice = removed
    text = node.removed_access._text_to_sign(node.me.id, notice.access_version)
    for forged in (
        replace(notice, access_version=notice.access_version + 1),
        replace(notice, signature=identity_of("stranger").sign(text)),
        replace(notice, sender="stranger", signature=identity_of("stranger").sign(text)),
    ):
        with pytest.raises(Forbidden):
            node.removed_access.accept(forged)
    assert not node.replica.was_removed


async def test_old_notice_does_nothing_to_a_node_that_was_allowed_in_again(removed):
    node, notice = removed
    node.local_node.access = replace(node.local_node.access, version=notice.access_version + 1)
    node.removed_access.accept(notice)
    assert not node.replica.was_removed
