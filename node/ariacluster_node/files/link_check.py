"""Decide whether a file at home may stand in for a link, because it has the checksum that a user has given for that link.

The checksum may be that of another file, such as last month's release. So the link's server is asked first.
"""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ariacluster.domain import error_codes
from ariacluster.domain.file_names import DEFAULT_NAME, name_after_redirect
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster_node.files.content_lookup import ContentLookup, Holder
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_probe import ANSWER_TIMEOUT_S, OriginProbe, Probe, probed_link
from ariacluster_node.state.origin_servers import origins_of

MAX_SILENCES = 3
"""A server is not asked again after so many links in a row without an answer, because each may take seconds."""

MAX_MIRRORS = 3
"""The most mirrors of one file that are asked."""

_UNKNOWN = Probe()
"""Stands for the answer of a reachable FTP or SFTP server, which can't be probed. Its file must be downloaded."""


class Choice(NamedTuple):
    """The files at home that may stand in for a link."""

    name: str
    """The name that a download from the link would give the file. Empty if the server itself has listed the checksum."""
    holders: Sequence[Holder]
    """Empty if the server must send the file."""
    is_confirmed: bool = False
    """Whether the server has announced the very checksum. A name and a size may stay the same from release to release."""

    def note_about(self, holder: Holder) -> str:
        """Return the `ManifestFile.home_note` for a copy of the holder's file."""
        if not self.name or (self.is_confirmed and holder.name == self.name):
            return ""
        return message("home.file", name=self.name, source=holder.path, node=holder.member.name)


class LinkCheck:
    """Chooses between home and the servers, for the links of one attempt."""

    def __init__(self, lookup: ContentLookup, origin_probe: OriginProbe, local_servers: tuple[str, ...]) -> None:
        self._lookup = lookup
        self._origin_probe = origin_probe
        self._local_servers = local_servers
        self._silences: Counter[tuple[str, ...]] = Counter()
        """How many links in a row have got no answer, by their servers."""

    async def choose(self, spec: TaskSpec, holders: Sequence[Holder]) -> Choice:
        """Return the `holders` that may stand in for the link. Raises `GatewayError` if its server has another file."""
        answer = await self._ask(spec, holders)
        name = name_without_server(spec)
        if answer is _UNKNOWN:
            return Choice(name, ())
        if answer and not (spec.out or answer.is_page or answer.is_missing):
            name = answer.name
        # A file of the same name comes first, because it may be at the destination already.
        holders = sorted(holders, key=lambda holder: holder.name != name)
        if answer is None or answer.is_page:
            return Choice(name, holders)
        if answer.is_missing:
            # The link of a known file may die. But under another name, it more likely means a file that we don't have.
            return Choice(name, [holder for holder in holders if holder.name == name])
        contradicted = [holder for holder in holders if _contradicts(answer, holder)]
        for holder in contradicted:
            # Another mirror may have the right file, and the holder's file may only claim to have the checksum.
            if len(spec.urls) == 1 and await self._lookup.is_proved(holder):
                reason = message("failure.other_file", source=holder.path, node=holder.member.name)
                raise GatewayError(error_codes.WRONG_CHECKSUM, reason)
        fitting = [holder for holder in holders if holder not in contradicted]
        return Choice(name, fitting, is_confirmed=answer.checksum == spec.checksum)

    async def _ask(self, spec: TaskSpec, holders: Sequence[Holder]) -> Probe | None:
        """Return the first answer of the link's mirrors; None if there is none."""
        servers = origins_of(spec)
        if self._silences[servers] >= MAX_SILENCES:
            return None
        for link in spec.urls[:MAX_MIRRORS]:
            if answer := await self._ask_mirror(spec, link, holders):
                self._silences[servers] = 0
                return answer
        self._silences[servers] += 1
        return None

    async def _ask_mirror(self, spec: TaskSpec, link: str, holders: Sequence[Holder]) -> Probe | None:
        alone = replace(spec, urls=(link,))
        if not probed_link(alone):
            is_away = await self._origin_probe.connection_error(alone, local_servers=self._local_servers)
            return None if is_away else _UNKNOWN
        # The other links stay, because an HTTPS link among them keeps the secrets from going to a trusted host unencrypted.
        spec = replace(spec, urls=(link, *(url for url in spec.urls if url != link)))
        deadline = loop_time() + ANSWER_TIMEOUT_S
        answer = await self._origin_probe.probe(spec, local_servers=self._local_servers)
        has_timed_out = answer is None and loop_time() >= deadline
        if has_timed_out or (answer and _is_final(answer, holders)):
            return answer
        return await self._origin_probe.probe(spec, local_servers=self._local_servers, with_get=True) or answer


def name_without_server(spec: TaskSpec) -> str:
    """Return the name of a download's file as far as it is known without asking its server."""
    link = spec.urls[0]
    return spec.out or name_after_redirect(link, link) or DEFAULT_NAME


def _is_final(answer: Probe, holders: Sequence[Holder]) -> bool:
    """Return whether an answer to HEAD needs no second look. Many servers answer only GET correctly."""
    has_size = answer.size > 0 and not answer.is_page
    return answer.is_missing or (has_size and not any(_contradicts(answer, holder) for holder in holders))


def _contradicts(answer: Probe, holder: Holder) -> bool:
    checksum = holder.holding.checksum
    has_other_digest = checksum.startswith("sha-256=") and answer.checksum not in ("", checksum)
    return has_other_digest or answer.size not in (0, holder.size)
