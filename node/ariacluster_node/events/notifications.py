"""Send events to webhooks, ntfy and e-mail addresses.

The replicated state has the last event that each target got, so a new leader continues where the old one stopped. The leader
marks events as sent in the log once the target has accepted them. If it fails in between, the next leader sends them again.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from urllib.parse import unquote, urlsplit

import structlog

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput
from ariacluster.messages import message, to_text
from ariacluster.timing import Backoff
from ariacluster_node.events.history_query import event_message
from ariacluster_node.events.notification_sender import NotificationSender, SendMessage
from ariacluster_node.state.commands import MarkNotified
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.history import Entry
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()

SCHEMES = ("http", "https", "json", "jsons", "form", "forms", "ntfy", "ntfys", "gotify", "gotifys", "mailto", "mailtos")
"""The URL schemes that a notification target may have. Others would let anybody on the network use the node's programs."""
FILE_OPTIONS = ("template", "pgp")
"""Apprise options that are refused in a target's URL, because they would let anybody on the network use the node's files."""

MAX_LINES = 20
"""Maximum number of events that one notification lists. Further events are only counted."""

PAUSE_S = 5.0
"""Minimum seconds between two notifications. The events in between are sent together."""

MAX_RETRY_S = 900.0
"""Maximum seconds between attempts to send a notification. The delay doubles after each failure."""


def check_target(url: str) -> None:
    """Raise `InvalidInput` unless notifications may be sent to this URL."""
    scheme, _, rest = url.partition("://")
    options = "" if scheme.startswith("http") else unquote(rest).partition("?")[2].lower()
    if scheme not in SCHEMES or not rest or "/***" in url or any(name in options for name in FILE_OPTIONS):
        raise InvalidInput("input.notify", field="notify")


def redact_target(target: str, credentials: CredentialStore) -> str:
    """Return an encrypted notification URL as users see it: its server, and just enough to tell it from others there."""
    server = ""
    with suppress(InvalidInput, ValueError):
        url = urlsplit(credentials.decrypt_url(target))
        host = url.hostname or ""
        # A secret may stand in the place of the server: a topic of ntfy, or part of a password with a slash in it.
        is_topic = url.scheme.startswith("ntfy") and "." not in host
        if url.scheme.startswith("http") or not (is_topic or "@" in url.path + url.fragment):
            server = f"{host}/"
    return f"{target.partition('://')[0]}://{server}***{target[-6:]}"


class Notifications:
    """Sends new history events to the notification targets. It runs on every node, but sends only on the leader."""

    def __init__(self, replica: Replica, credentials: CredentialStore, sender: NotificationSender) -> None:
        self._replica = replica
        self._credentials = credentials
        self._sender = sender
        self._unrecorded: dict[str, MarkNotified] = {}
        """By target, the events that it has accepted, but that the log doesn't have as sent yet."""
        self._failures: dict[str, str] = {}
        """By target, the message that says why it has not got its latest notification."""
        self._wake = WakeEvent()
        replica.watch(self._on_applied)

    async def run(self) -> None:
        """Send notifications for new events, and retry failed ones, until cancelled."""
        backoff = Backoff(PAUSE_S, MAX_RETRY_S)
        while True:
            await self._wake.wait(backoff.next_delay(), at_least=PAUSE_S)
            if await self.send_pending():
                backoff.reset()

    def problem(self) -> str:
        """Return a message about a target whose latest notification has failed, if this node leads; else an empty string."""
        targets = self._replica.state.settings.notify_targets if self._replica.leads_tasks else ()
        self._failures = {target: reason for target, reason in self._failures.items() if target in targets}
        for target, reason in self._failures.items():
            return message("notify.failed", target=redact_target(target, self._credentials), reason=reason)
        return ""

    async def send_pending(self) -> bool:
        """If this node leads, send each target the events that it is missing. Return False if that must be tried again."""
        if not self._replica.leads_tasks:
            return True
        targets = [target for target in self._replica.state.notified if self._pending(target)]
        if not targets:
            return True
        try:
            async with self._sender.open() as send:
                return all([await self._send_events(send, target) for target in targets])
        except AriaClusterError as error:
            log.warning("notifications deferred", reason=error.detail)
            return False

    async def send_test(self) -> None:
        """Send a message to every target. Raises `Conflict` if there is none, or one doesn't accept it."""
        targets = self._replica.state.settings.notify_targets
        if not targets:
            raise Conflict("notify.no_targets", field="notify")
        async with self._sender.open() as send:
            for target in targets:
                if reason := await self._send(send, target, to_text("notify.test_text")):
                    raise Conflict(
                        "notify.failed", target=redact_target(target, self._credentials), reason=reason, field="notify"
                    )
                self._failures.pop(target, None)
        self._wake()

    def _on_applied(self, applied: ApplyResult | None) -> None:
        state = self._replica.state
        if applied and state.notified and any(entry.kind in state.settings.notify_on for entry in applied.events):
            self._wake()

    def _pending(self, target: str) -> list[Entry]:
        state = self._replica.state
        last, kinds = state.notified.get(target, state.history.seq), state.settings.notify_on.split(",")
        newer = takewhile(lambda entry: entry.seq > last, reversed(state.history.entries))
        return [entry for entry in newer if entry.kind in kinds][::-1]

    async def _send_events(self, send: SendMessage, target: str) -> bool:
        """Send one target the events that it is missing, and return False if they must be sent again."""
        await self._record_sent(target)
        # The lead may have moved while the sender started, or while another target answered.
        if not (self._replica.leads_tasks and (entries := self._pending(target))):
            return True
        sent = MarkNotified(target, self._replica.state.notified[target], entries[-1].seq)
        if reason := await self._send(send, target, _describe(entries)):
            self._failures[target] = reason
            log.warning("notification failed", target=redact_target(target, self._credentials), reason=to_text(reason))
            if cause_of(reason) is not Cause.NOTIFICATION_UNCONFIRMED:
                return False
        else:
            self._failures.pop(target, None)
        self._unrecorded[target] = sent
        await self._record_sent(target)
        return True

    async def _record_sent(self, target: str) -> None:
        """Write to the log what the target has accepted. Until that succeeds, the target gets nothing, and so no repetition."""
        if sent := self._unrecorded.get(target):
            with suppress(Conflict):  # The target was removed meanwhile, or another leader has sent the events.
                await self._replica.change(sent)
            del self._unrecorded[target]

    async def _send(self, send: SendMessage, target: str, text: str) -> str:
        """Send a text to one target. Return a message that says why that failed, or an empty string on success."""
        try:
            url = self._credentials.decrypt_url(target)
            check_target(url)
            await send(url, text)
        except AriaClusterError as error:
            return error.message
        return ""


def _describe(entries: Sequence[Entry]) -> str:
    lines = [event_message(entry) for entry in entries[:MAX_LINES]]
    if more := sum(entry.count for entry in entries[MAX_LINES:]):
        lines.append(message("notify.more", n=more))
    return "\n".join(map(to_text, lines))
