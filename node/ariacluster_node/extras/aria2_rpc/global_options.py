"""aria2's global options: the limits of the cluster, and the options that each new download of a client gets a copy of."""

from collections.abc import Mapping, Sequence

import msgspec

from ariacluster.credential_detection import (
    display_option,
    has_same_route,
    public_options,
    restore_headers,
    secret_fields,
)
from ariacluster.domain.aria2_options import DOWNLOAD, GLOBAL, OPTIONS, PROCESS, SINGLE
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import MAX_SPEC_BYTES, shorten_trackers, validate_task
from ariacluster_node.api.services import Services
from ariacluster_node.extras.aria2_rpc.client_paths import resolve
from ariacluster_node.extras.aria2_rpc.errors import RpcError
from ariacluster_node.extras.aria2_rpc.options import (
    REDACTED,
    header_lines,
    is_copy,
    task_fields,
    to_changes,
    with_defaults,
)
from ariacluster_node.tasks.submit import PLACEHOLDER

LIMITS = {
    "max-concurrent-downloads": "max_downloads",
    "max-overall-download-limit": "speed_limit",
    "max-overall-upload-limit": "upload_limit",
}
"""Maps each global option of aria2 that the cluster keeps as a setting of its own to the name of that setting."""

NETWORK_OPTIONS = {
    "dht-entry-point": "--dht-entry",
    "dht-listen-port": "--torrent-port",
    "enable-dht": "--no-dht",
    "listen-port": "--torrent-port",
    **dict.fromkeys(
        ("peer-agent", "peer-id-prefix", "disable-ipv6", "enable-dht6", "dht-entry-point6", "dht-listen-addr6"), ""
    ),
}
"""aria2's options for how it appears to peers and trackers, each with the flag of a node that takes its place, if any.

Users rely on these, so they are refused. Options that only tune aria2 are ignored, because many clients send them unasked.
"""

MAX_LIMIT = 2**50
"""Larger limits are lowered to this value, because aria2 accepts larger numbers than the cluster settings do."""

PROXIES = ("all-proxy", "ftp-proxy", "http-proxy", "https-proxy")

RESERVED_BYTES = 4 * 1024
"""Part of a task's size limit that the list of trackers must leave for the task's paths and its torrent's details."""

_DEFAULTS = {
    name: option.default for name, option in OPTIONS.items() if option.default and option.scope in (GLOBAL, PROCESS)
}


class GlobalOptions:
    """Show and change aria2's global options, which the cluster keeps in its settings, and apply them to new downloads."""

    def __init__(self, services: Services) -> None:
        self._replica = services.replica
        self._settings = services.cluster_settings

    def show(self) -> dict[str, str]:
        """Return the answer to `getGlobalOption`."""
        return _DEFAULTS | with_defaults(self._settings.show().rpc_options) | self._limits()

    def _limits(self) -> dict[str, str]:
        """Return aria2's three global limits. Where the cluster has set none, return the sum of the nodes' own limits."""
        settings = self._replica.state.settings
        nodes = self._replica.state.members.values()
        downloads = [node.limits.download_limit for node in nodes]
        uploads = [node.limits.upload_limit for node in nodes]
        return {
            "max-concurrent-downloads": str(settings.max_downloads or sum(map(settings.slots_of, nodes)) or 1),
            "max-overall-download-limit": str(settings.speed_limit or (sum(downloads) if all(downloads) else 0)),
            "max-overall-upload-limit": str(settings.upload_limit or (sum(uploads) if all(uploads) else 0)),
        }

    async def change(self, options: Mapping[str, str]) -> None:
        """Change the global options, for `changeGlobalOption`. If one of them is invalid, none is changed."""
        # If a client sends back all options, the sum of the nodes' limits that it was shown must not become a cluster limit.
        unchanged = self.show() if is_copy(options) else {}
        changes = {
            name: value or None for name, value in to_changes(options).items() if options[name] != unchanged.get(name)
        }
        if single := [name for name, value in changes.items() if value and OPTIONS[name].scope is SINGLE]:
            raise RpcError(f"The option '--{single[0]}' applies to one download. Send it when you add that.")
        self._refuse_network_options(changes)
        if folder := changes.get("dir"):
            resolve(folder, self._replica.state)
        limits = {field: min(int(options[name] or 0), MAX_LIMIT) for name, field in LIMITS.items() if name in changes}

        def apply(stored: dict[str, str]) -> dict[str, str]:
            # A form sends one option at a time, so a proxy's login may have been stored before the proxy itself.
            new_proxies = tuple(name for name in PROXIES if name not in stored and changes.get(name))
            login = {name: value for name, value in stored.items() if name.startswith(new_proxies)}
            merged = _for_downloads(_merge(stored, {**login, **changes}))
            # An invalid global option would make every later download fail, so it is refused now.
            validate_task(urls=[PLACEHOLDER], **task_fields(merged, has_checksums=True))
            return merged

        await self._settings.change_rpc_options(apply, **limits)

    def _refuse_network_options(self, changes: Mapping[str, str | None]) -> None:
        """Raise `RpcError` for a new value of one of `NETWORK_OPTIONS`. A client may send back what it was shown."""
        shown = self.show()
        for name, value in changes.items():
            if name in NETWORK_OPTIONS and value and value != shown.get(name):
                advice = (
                    f"Start the nodes with {NETWORK_OPTIONS[name]} instead."
                    if NETWORK_OPTIONS[name]
                    else "Leave it out."
                )
                raise RpcError(f"The option '--{name}' has no effect in a cluster, so no option was changed. {advice}")

    def add_to(
        self, options: Mapping[str, str], urls: Sequence[str], *, is_admin: bool, is_retry: bool
    ) -> dict[str, str]:
        """Merge the global options into those of a new download.

        `is_retry` says that the download repeats an earlier one, and has taken over its secrets.
        """
        stored, changes = _for_downloads(self._settings.rpc_options()), to_changes(options)
        if not is_admin:
            # Only an admin's download gets the stored logins and headers. Anybody else could add a link to their own
            # server, and read them there.
            stored = public_options(stored)
        if is_retry:
            # The secrets of the earlier download may only go to the trackers that it had.
            stored.pop("bt-tracker", None)
        if "header" in changes:  # As in aria2, the download's headers are added to the global ones.
            own = [line for line in header_lines(changes["header"]) if not line.endswith(f": {REDACTED}")]
            shared = (display_option("header", line) for line in header_lines(stored.get("header")))
            changes["header"] = "\n".join((*shared, *own)) or None
        merged = _merge(stored, changes)
        if trackers := merged.pop("bt-tracker", ""):
            # The task stores its secrets encrypted, which makes them a third longer.
            used = len(msgspec.json.encode((urls, merged))) * 4 // 3
            merged["bt-tracker"] = shorten_trackers(trackers, max(0, MAX_SPEC_BYTES - RESERVED_BYTES - used))
        return merged


def _for_downloads(options: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in options.items() if name in OPTIONS and OPTIONS[name].scope is DOWNLOAD}


def _merge(stored: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    """Apply changes to the stored options. A value that a client sends back redacted (`***`) keeps the stored one.

    Raises `RpcError` if a new proxy or header would send a stored secret to another machine than before.
    """
    entered = {
        name: value
        for name, value in changes.items()
        if name not in stored or value != display_option(name, stored[name]) or value == stored[name]
    }
    replaced = tuple(name for name in PROXIES if name in entered and entered[name] != stored.get(name))
    # When a proxy is replaced, its user and password are dropped, so that the new proxy doesn't get them.
    kept = {name: value for name, value in stored.items() if name not in entered and not name.startswith(replaced)}
    merged = kept | {name: value for name, value in entered.items() if value is not None}
    old, sent = header_lines(stored.get("header")), header_lines(entered.get("header"))
    if sent:
        merged["header"] = "\n".join(dict.fromkeys(restore_headers(sent, old)))
    new = header_lines(merged.get("header"))
    before, after = (TaskSpec(urls=(), headers=tuple(lines)) for lines in (old, new))
    if any(entered[name] for name in replaced) or not has_same_route(before, after):
        inherited = TaskSpec(
            urls=(),
            headers=tuple(set(new) - set(sent)),
            options={name: value for name, value in kept.items() if not name.startswith(PROXIES)},
        )
        if names := ", ".join(sorted(secret_fields(inherited))):
            raise RpcError(
                f"With these options, other machines could read the secrets in the global options ({names}). "
                "Enter the secrets again in the same call, or clear them first."
            )
    return merged
