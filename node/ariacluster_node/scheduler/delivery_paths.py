"""Decide which nodes can send files to which download folders, and which downloads suit a laptop that is away from home."""

from collections.abc import Collection, Iterable
from functools import cached_property

from ariacluster.domain.member import Member
from ariacluster.messages import message
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.state.delivery_rules import ALL, targets
from ariacluster_node.state.file_locations import Folders, folders_of, named_folders
from ariacluster_node.state.queue import Requirements


class DeliveryPaths:
    """The ways that files can take between these nodes.

    `can_download_at_home` says whether any node at home takes tasks. Otherwise, a laptop has nobody to leave them to.
    """

    def __init__(self, views: Iterable[NodeView] = (), *, can_download_at_home: bool = False) -> None:
        self._can_download_at_home = can_download_at_home
        self._views = {view.member.id: view for view in views}
        self._lacks_paths = any(view.no_path_to for view in self._views.values())

    @cached_property
    def _folders(self) -> Folders:
        return folders_of({node: view.member for node, view in self._views.items()})

    def obstacle(self, view: NodeView, requirements: Requirements, *, is_chosen: bool = False) -> str:
        """Return why a node that matches the requirements is in the wrong place for the task; empty if it may run it.

        `is_chosen` means that a setting names the node for such tasks.
        """
        if requirements.node is not None:
            return ""  # The user has chosen the node. If it can't deliver, the files wait there.
        if (
            view.member.away
            and not (is_chosen or self._is_named(view.member, requirements))
            and self._can_download_at_home
        ):
            return message("unavailable.away", node=view.member.name)
        no_path_to = view.no_path_to | view.had_no_path_to
        if not no_path_to:
            return ""
        folders = self._targets(requirements)
        receivers = [self._receiver(folder) for folder in folders]
        cut_off = [member for member in receivers if member.id in no_path_to]
        # One target is enough, because the others can fetch the files from there.
        reaches_one = any(_is_running(member) and member.id not in no_path_to for member in receivers)
        if not cut_off or reaches_one or view.member.folder in folders:
            return ""
        return _no_path_reason(view.member, cut_off[0])

    def is_only_target(self, member: Member, requirements: Requirements) -> bool:
        """Return whether the files of a task with these requirements are meant for this member's folder alone."""
        return self._targets(requirements) == [member.folder]

    def blocked_folders(self, holders: Collection[str]) -> dict[str, str]:
        """Return the folders that can't fetch from any of the folders `holders` for lack of a path, each with the reason."""
        if not self._lacks_paths:
            return {}
        senders = [view.member for view in self._views.values() if view.member.folder in holders]
        running = {sender.id for sender in senders if _is_running(sender)}
        blocked = {}
        for folder in self._folders.keys() - holders:
            receiver = self._receiver(folder)
            no_path_to = self._views[receiver.id].no_path_to
            cut_off = [sender for sender in senders if sender.id in no_path_to]
            if cut_off and running <= no_path_to:
                blocked[folder] = _no_path_reason(cut_off[0], receiver)
        return blocked

    def _targets(self, requirements: Requirements) -> list[str]:
        """Return the folders that must get the task's files."""
        keepers = [folder for folder in requirements.keepers if folder in self._folders]
        return keepers or named_folders(requirements.deliver_to, self._folders)

    def _receiver(self, folder: str) -> Member:
        """Return the node that fetches files into the folder."""
        return self._folders[folder].members[0]

    def _is_named(self, member: Member, requirements: Requirements) -> bool:
        """Return whether a task asks for this member by its tags or its folder."""
        has_wanted_tag = not member.tags.items().isdisjoint(requirements.tags + requirements.preferred_tags)
        is_target = requirements.deliver_to != ALL and bool(targets(requirements.deliver_to, [member]))
        return has_wanted_tag or is_target or self.is_only_target(member, requirements)


def _no_path_reason(sender: Member, receiver: Member) -> str:
    """Return the message that these two members can't reach each other."""
    return message("unavailable.no_path", node=sender.name, other=receiver.name)


def _is_running(member: Member) -> bool:
    return not (member.lost_since or member.vote_released)
