"""Send the hub mirror's requests to the trusted hub, each with the one token that its caller may use."""

import asyncio
import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import ExitStack, aclosing
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ariacluster.credential_detection import redact_url, without_login
from ariacluster.domain.checksums import GIT_BLOB
from ariacluster.domain.errors import Unavailable
from ariacluster.domain.hub_links import HubFolder
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.address_quotas import Quota
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import LIBRARY_ERRORS, GatewayError, translate
from ariacluster_node.gateway.origin_session import MAX_REDIRECTS, REDIRECTS, OriginSession, name_of_server
from ariacluster_node.groups.hub_access import OPTIONS
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.groups.model_trust import trusted_hubs
from ariacluster_node.system.clock import Clock
from ariacluster_node.tasks.localhost_permits import LocalhostPermits

ANSWER_TIMEOUT_S = 60.0
"""The time for a whole answer. Some routes of the hub are streams that never end."""

HUB_WAIT_S = 5.0
"""Seconds to wait for the hub before the node answers with a commit that the cluster has. Clients wait 10 s."""

ABSENT_HUB_WAIT_S = 0.25
"""Replaces `HUB_WAIT_S` once the hub has failed to answer, because a program asks for many files in a row."""

MAX_BUFFERED_BYTES = 64 << 20
"""The most bytes of all answers that are arriving. The description of a repository with 100,000 files has about 10 MB."""

Headers = tuple[tuple[str, str], ...]

_COMMIT = re.compile(r"[0-9a-f]{7,64}")
_DIGEST = re.compile(r'(?:W/)?"?([0-9a-f]{40}|[0-9a-f]{64})"?')
_SIZE = re.compile(r"[0-9]{1,18}")


@dataclass(frozen=True)
class Caller:
    """The sender of a request to the hub mirror."""

    is_user: bool = False
    """Whether it may use the cluster, and so its stored models and the setting `hf_token`. Others only get public models."""
    own_token: str = field(default="", repr=False)
    """The caller's token of Hugging Face, which is never stored; empty if it has sent none."""


USER = Caller(is_user=True)


class Question(NamedTuple):
    """A request to the hub."""

    method: str
    url: str
    hub: str
    sender: Caller
    """The caller whose token goes with the request."""
    headers: Headers = ()
    body: bytes = b""


class Answer(NamedTuple):
    """A complete response of the hub."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    location: str = ""
    """For a redirect: its absolute target."""

    @property
    def error_code(self) -> str:
        """The hub's name for an error, such as `GatedRepo`; empty if it gives none."""
        return self.headers.get("X-Error-Code", "")


class UntrustedHub(Unavailable):
    """The error that the configured hub is not trusted, so the node would not serve its files; see `genuine_repository`."""


class HubRefusal(Unavailable):
    """The hub has answered with an error, which the client gets as it is."""

    def __init__(self, answer: Answer) -> None:
        super().__init__("client.status", status=answer.status)
        self.answer = answer

    @property
    def is_outage(self) -> bool:
        """Whether the hub is busy or broken, so that the error says nothing about the repository."""
        return self.answer.status == 429 or self.answer.status >= 500

    @property
    def is_denial(self) -> bool:
        """Whether the hub hides the repository or revision from this caller, or no longer has it."""
        return self.answer.status in (401, 403, 404) and self.answer.error_code != "EntryNotFound"

    @property
    def is_unknown_route(self) -> bool:
        """Whether the error may come from a simpler server, such as a caching proxy, that lacks this route."""
        return self.answer.status in (403, 404, 405, 501) and not self.answer.error_code


class HubClient:
    """Asks the hub with the same HTTP client as downloads, which sends a token to no other host.

    `localhost_permits` is None if links to this machine need no permission. The methods raise `Unavailable`.
    """

    def __init__(
        self, hub_choice: HubChoice, network: OriginNetwork, localhost_permits: LocalhostPermits | None, clock: Clock
    ) -> None:
        self._hub_choice = hub_choice
        self._network = network
        self._localhost_permits = localhost_permits
        self._clock = clock
        self._buffered = Quota(MAX_BUFFERED_BYTES)
        self._is_hub_absent = False
        """Whether the hub has not answered since `wait_briefly` gave up."""

    @property
    def hub(self) -> str:
        """The address of the hub."""
        return self._hub_choice.address()

    def is_trusted(self, hub: str) -> bool:
        """Return whether an owner has chosen this hub, so that its listings and its bytes count as the real ones."""
        choice = self._hub_choice
        return hub == choice.address() and hub in trusted_hubs(choice.replica.state, choice.default_hub)

    def headers_for(self, caller: Caller) -> tuple[str, ...]:
        """Return the header with the caller's own token, or else with `hf_token` if the caller may use that."""
        if caller.own_token:
            return (f"Authorization: Bearer {caller.own_token}",)
        return self._hub_choice.hub_mirror_headers() if caller.is_user else ()

    async def session(self, hub: str, caller: Caller) -> OriginSession:
        """Return a session for requests to the hub in the caller's name."""
        spec = TaskSpec(urls=(f"{hub}/",))
        # A hub on this machine is allowed, because an owner has chosen it.
        local_servers = await self._localhost_permits.own_servers(spec) if self._localhost_permits else ()
        # No `await` may come between this check and reading the token, which is meant only for the current hub.
        if not self.is_trusted(hub):
            raise UntrustedHub("hub_mirror.untrusted_hub", hub=redact_url(hub))
        return OriginSession(self._network, self._clock, spec.urls, self.headers_for(caller), OPTIONS, local_servers)

    async def wait_briefly(self, lookup: asyncio.Task[Any]) -> None:
        """Wait for a task that asks the hub, until it ends or the hub counts as absent. The task goes on in that case."""
        await asyncio.wait([lookup], timeout=ABSENT_HUB_WAIT_S if self._is_hub_absent else HUB_WAIT_S)
        self._is_hub_absent |= not lookup.done()

    async def ask(self, question: Question) -> Answer:
        """Return the hub's answer, or raise it as a `HubRefusal` if it is an error.

        A redirect within the hub is returned, so that the client's next request is checked like its first one.
        """
        async with aclosing(self._answers(question)) as answers:
            async for answer in answers:
                if answer.location.startswith(f"{without_login(question.hub)}/"):
                    break
        return answer

    async def read(self, url: str, hub: str, caller: Caller, headers: Headers = ()) -> bytes:
        """Return the body at a link of the hub, after all redirects. Raises `HubRefusal`."""
        async for answer in self._answers(Question("GET", url, hub, caller, headers)):
            last_body = answer.body
        return last_body

    async def describe(self, file: HubFolder, caller: Caller) -> tuple[str, Entry] | None:
        """Return the commit and the entry of a file that the hub would send to the caller. Raises `HubRefusal`.

        Return None if the headers of the hub's answer don't tell the commit, the digest and the size.
        """
        commit = digest = size = ""
        async with aclosing(self._answers(Question("HEAD", file.link("resolve"), file.hub, caller))) as answers:
            async for answer in answers:
                # The other headers of a redirect describe its own text, and the ETag of a CDN is no digest.
                plain = {} if answer.location else answer.headers
                if not digest and "X-Repo-Commit" in answer.headers:
                    commit = answer.headers["X-Repo-Commit"]
                    digest = answer.headers.get("X-Linked-Etag") or plain.get("ETag", "")
                size = answer.headers.get("X-Linked-Size") or plain.get("Content-Length", "")
                if size:
                    break
        return _described(file, commit, digest, size)

    async def _answers(self, question: Question) -> AsyncGenerator[Answer]:
        """Yield each redirect, and then the last answer. A redirect is followed only when the next answer is wanted."""
        session, url = await self.session(question.hub, question.sender), question.url
        for _ in range(MAX_REDIRECTS):
            answer = await self._send(session, url, question)
            yield answer
            if not answer.location:
                return
            url = answer.location
        raise Unavailable("failure.redirects")

    async def _send(self, session: OriginSession, url: str, question: Question) -> Answer:
        """Send one request to `url`, with the method, the headers and the body of `question`. Raises `HubRefusal`."""
        blocks, location = [], ""
        try:
            with ExitStack() as stack:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    raw = await session.send(question.method, url, dict(question.headers), question.body)
                    stack.callback(raw.release)
                    self._is_hub_absent = False
                    async for block in raw.content.iter_any():
                        stack.enter_context(self._buffered.holding(None, "request.overloaded", len(block)))
                        blocks.append(block)
            if raw.status in REDIRECTS and "Location" in raw.headers:
                location = without_login(session.follow(url, raw.headers["Location"]))
        except GatewayError as error:
            raise Unavailable(error.message) from None
        except LIBRARY_ERRORS as error:
            raise Unavailable(translate(error, name_of_server(url)).message) from None
        answer = Answer(raw.status, raw.headers, b"".join(blocks), location)
        if answer.status >= 300 and not location:
            raise HubRefusal(answer)
        return answer


def _described(file: HubFolder, commit: str, etag: str, size: str) -> tuple[str, Entry] | None:
    """Return the result of `HubClient.describe` for the values of these headers."""
    digest = _DIGEST.fullmatch(etag)
    if not (digest and _COMMIT.fullmatch(commit) and _SIZE.fullmatch(size)):
        return None
    # A file in Git LFS is known by its SHA-256, and any other by its Git object id.
    is_large = len(digest[1]) == 64
    return commit, Entry(
        path=file.path,
        url=file._replace(revision=commit).link("resolve"),
        size=int(size),
        checksum=f"{'sha-256' if is_large else GIT_BLOB}={digest[1]}",
        version="" if is_large else digest[1],
    )
