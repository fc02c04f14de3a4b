"""aria2's global options, for the whole cluster: limits are the sum over all nodes."""

from collections.abc import Mapping

import msgspec

from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import settings_hash
from ariacluster.messages import to_text
from ariacluster_node.aria2_rpc.options import DEFAULTS, GLOBAL_DEFAULTS, absolute_folder, relative_folder
from ariacluster_node.aria2_rpc.parameters import RpcError
from ariacluster_node.state.commands import Command, SetNodeLimits, UpdateSettings
from ariacluster_node.state.replica import CHANGE_ATTEMPTS, Replica
from ariacluster_node.system.credentials import display_option

MAX_STORED_CHARS = 8_192
"""Limit of all stored options together, so that they fit into one log entry."""

MAX_SLOTS, MAX_SPEED = 1_000, 2**50
"""Highest limits of one node: downloads at a time, and bytes per second. aria2 accepts any number."""

DOWNLOAD_LIMIT = "max-overall-download-limit"
"""The cluster's `speed_share`, which the leader divides by demand."""

LIMITS = {
    "max-concurrent-downloads": "slots",
    "max-overall-upload-limit": "upload_limit",
}
"""Options that are divided among the nodes, with their fields in `NodeLimits`."""


class GlobalOptions:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    @property
    def stored(self) -> dict[str, str]:
        """The options that clients have set for all new downloads."""
        return self._replica.table.settings.rpc_options

    def show(self) -> dict[str, str]:
        """Return all options."""
        settings, nodes = self._replica.table.settings, self._nodes()
        if not nodes:  # this node has only just started
            return GLOBAL_DEFAULTS | settings.rpc_options
        downloads, uploads = ([getattr(node.limits, f"{way}load_limit") for node in nodes] for way in ("down", "up"))
        return (
            GLOBAL_DEFAULTS
            | settings.rpc_options
            | {
                "max-concurrent-downloads": str(sum(settings.slots_of(node) for node in nodes)),
                DOWNLOAD_LIMIT: str(settings.speed_limit or (sum(downloads) if all(downloads) else 0)),
                "max-overall-upload-limit": str(sum(uploads) if all(uploads) else 0),
            }
        )

    async def change(self, options: Mapping[str, str]) -> None:
        """Change normalized options. Passwords and headers are not stored: clients send them with each download."""
        for _ in range(CHANGE_ATTEMPTS):
            commands = self._commands(options)
            if not commands or not any(await self._replica.propose(commands)):
                return
        raise RpcError(to_text("refused.settings_changed"))

    def _commands(self, options: Mapping[str, str]) -> list[Command]:
        """Return the commands that are still needed."""
        commands: list[Command] = list(self._limit_nodes(options))
        settings = self._replica.table.settings
        known = {
            name: value for name, value in options.items() if name in DEFAULTS and display_option(name, value) == value
        }
        if "dir" in known:
            known["dir"] = absolute_folder(relative_folder(known["dir"]))
        merged = {name: value for name, value in (settings.rpc_options | known).items() if value != DEFAULTS[name]}
        if sum(map(len, merged.values())) > MAX_STORED_CHARS:
            raise RpcError(f"The global options are too long (limit {MAX_STORED_CHARS:,} characters).")
        speed_limit = min(int(options.get(DOWNLOAD_LIMIT, settings.speed_limit)), MAX_SPEED)
        changed = msgspec.structs.replace(settings, rpc_options=merged, speed_limit=speed_limit)
        if changed != settings:
            commands.append(UpdateSettings(changed, settings_hash(settings)))
        return commands

    def _nodes(self) -> list[Member]:
        return [member for member in self._replica.table.members.values() if not member.witness]

    def _limit_nodes(self, options: Mapping[str, str]) -> list[SetNodeLimits]:
        """Divide the limits evenly among the nodes."""
        nodes = self._nodes()
        limits: list[NodeLimits] = [node.limits for node in nodes]
        for name, field in LIMITS.items():
            if name in options and nodes:
                total = int(options[name])
                share, rest = divmod(total, len(nodes))
                is_speed = field != "slots"
                lowest = 1 if total and is_speed else 0  # a speed limit of 0 means no limit
                highest = MAX_SPEED if is_speed else MAX_SLOTS
                limits = [
                    msgspec.structs.replace(limit, **{field: min(max(lowest, share + (number < rest)), highest)})
                    for number, limit in enumerate(limits)
                ]
        return [
            SetNodeLimits(node.id, new, node.limits)
            for node, new in zip(nodes, limits, strict=True)
            if new != node.limits
        ]
