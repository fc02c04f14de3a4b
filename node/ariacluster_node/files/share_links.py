"""Links to the files of a task that work without a login, until they expire or are revoked.

A link is signed with the key of the cluster's lock. So every node can check a link, only its expiry is stored, and a new key
ends all links.

The signature covers the task's `link_revision`, so raising that revokes all links of the task. It also covers the version of
the files, so a link never leads to files that were downloaded again. For a group, a link to one file ends when a sync replaces
any file, and a link to all files ends when a sync or a retry has brought new ones.
"""

import hmac
import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Container, Iterable
from typing import NamedTuple

from ariacluster.domain.errors import Conflict, NotFound, NotReady
from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyState, Task, name_of
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import RecordShare, RevokeLinks, required_version
from ariacluster_node.state.file_locations import short_hash
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock

_CONTENT = struct.Struct(">8sII")
"""The signed part of a token: task id, number of the file (0 for all files), and expiry in seconds since the epoch."""

_SIGNATURE_BYTES = 16


class SharedFiles(NamedTuple):
    """The files to which a share link leads."""

    task: Task
    file: int
    """The number of the file, from 1, or 0 for all files as one archive."""


class ShareLinks:
    """Creates, checks and revokes the tokens of share links.

    `key` returns the signing key, or None while this node belongs to no cluster.
    """

    def __init__(self, replica: Replica, clock: Clock, key: Callable[[], bytes | None]) -> None:
        self._replica = replica
        self._clock = clock
        self._key = key

    async def create(self, task: Task, file: int, seconds: int) -> tuple[str, int]:
        """Return a token that is valid for `seconds`, and its expiry in ms since the epoch.

        `file` is the number of the file, or 0 for all files. The task must be downloaded, except that a single file of a
        group can be shared as soon as it is there.
        """
        # The state doesn't list the files of a group, so the caller checks those with `TaskFiles.require`.
        if not (task.is_group and file):
            file = _check_finished(task, file)
        expires_at = self._clock.now() // 1000 + seconds
        record = RecordShare(task.id, expires_at * 1000, short_hash(self._key()))
        if any(member.command_version < required_version([record]) for member in self._replica.state.members.values()):
            record = RecordShare(task.id, record.until)
        await self._replica.change(record)
        content = _CONTENT.pack(bytes.fromhex(task.id), file, expires_at)
        signature = self._sign(content, task, _version_of(task, file))
        return urlsafe_b64encode(content + signature).decode().rstrip("="), expires_at * 1000

    def resolve(self, token: str) -> SharedFiles:
        """Return the files to which a token leads. Raises `NotFound` if it is forged, expired or revoked."""
        try:
            data = urlsafe_b64decode(token.encode("ascii") + b"=" * (-len(token) % 4))
            content, signature = data[: _CONTENT.size], data[_CONTENT.size :]
            task_id, file, expires_at = _CONTENT.unpack(content)
        except ValueError, struct.error:
            raise _invalid() from None
        task = self._replica.state.tasks.get(task_id.hex())
        if task is None:
            raise _invalid()
        if not hmac.compare_digest(signature, self._sign(content, task, _version_of(task, file))):
            raise _invalid()
        if expires_at * 1000 <= self._clock.now():
            raise _invalid()
        return SharedFiles(task, file)

    async def revoke(self, task: Task) -> None:
        """Revoke all links to files of the task."""
        await self._replica.change(RevokeLinks(task.id))

    def _sign(self, content: bytes, task: Task, version: str) -> bytes:
        if (key := self._key()) is None:
            raise NotReady("file_error.no_cluster")
        signed = b"share link" + content + task.link_revision.to_bytes(8, "big") + version.encode()
        return hmac.digest(key, signed, "sha256")[:_SIGNATURE_BYTES]


def hidden_members(own_id: str, reports: Iterable[StatusReport]) -> set[str]:
    """Return the ids of the members whose address a browser on this node's LAN probably can't reach.

    They are behind a firewall or NAT, which may include this node, or in another house.
    """
    hidden = set()
    for report in reports:
        for node, route in report.routes.items():
            if route is None or route.is_tunnel:
                if report.node == own_id:
                    hidden.add(node)
            elif route.is_call_back and own_id in (report.node, node):
                hidden.add(node)
    return hidden


def node_for_link(
    task: Task, me: Member, members: Iterable[Member], hidden: Container[str] = (), default_targets: Container[str] = ()
) -> Member:
    """Return the node whose address a share link should have, so that the link works for as long as possible.

    Any node can serve the link, but only while a node with the files is online, too. The members with the ids in
    `hidden` are avoided. `default_targets` has the ids of those that get new files by the cluster's settings.
    """
    keeping = {copy.folder for copy in task.copies if copy.is_keeper and copy.state is not CopyState.DAMAGED}
    leaving = {copy.replaces for copy in task.copies}
    # Skip link-local addresses (with "%"), which only work on the machine that has seen them.
    others = [member for member in members if member.id != me.id and "%" not in member.address]
    online = [me, *(member for member in others if not (member.lost_since or member.vote_released))]
    online.sort(key=lambda member: member.drain_until is not None)  # A drained node is about to be switched off.
    holders = [member for member in online if member.folder in keeping - leaving]
    storing_servers = [member for member in online if member.id in default_targets and not member.sleeps]
    in_order_of_preference = [
        # Files that are moved mostly go there, and the node that they leave may then be switched off.
        *sorted(storing_servers, key=lambda member: member not in holders),
        *(member for member in holders if not member.sleeps),
        *([me] if me in holders else []),
        # A laptop changes its address, and serves only the other nodes when it is away from home.
        *(member for member in online if not member.sleeps),
        *holders,
        *online,
    ]
    return next((member for member in in_order_of_preference if member.id not in hidden), me)


def _check_finished(task: Task, file: int) -> int:
    """Return the number of the file to share. Raises an error if the task doesn't have it."""
    if task.result is None:
        raise Conflict("file_error.unfinished", name=name_of(task), state=task.state)
    if task.is_dry_run:
        raise NotFound("file_error.dry_run")
    if file > task.result.file_count:
        raise NotFound("file_error.number", name=name_of(task), index=file, count=task.result.file_count, field="file")
    return 1 if task.result.file_count == 1 and not task.is_group else file


def _version_of(task: Task, file: int) -> str:
    """Return a string that changes when the file with this number (0: any file of the task) is downloaded again."""
    if task.listing and file:
        return f"replaced at {task.listing.replaced_at}"
    if task.result is None:
        return "none"
    return f"{task.result.manifest} {task.result.attempt}"


def _invalid() -> NotFound:
    return NotFound("file_error.link")
