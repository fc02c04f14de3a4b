"""Fetch a range of a file, or a whole small one, for the download of another node.

A relay keeps nothing between requests. It follows the link itself, so it gets cookies and signed addresses of its own.
"""

from contextlib import closing
from typing import Annotated

import msgspec

from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import HEAD_BYTES, OriginSession, Response
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.gateway.versions import Verdict, Version, compare, match, version_of
from ariacluster_node.state import retry


class FileRequest(msgspec.Struct, frozen=True, tag="file"):
    """Asks for a small file of a group, with the fields of its `Entry`. The answer is a `SmallFile` or nil, in MessagePack."""

    link: str
    path: str
    size: int | None
    checksum: str | None


class RelayRequest(msgspec.Struct, frozen=True, tag="range"):
    """Asks for the bytes of `link` from `start` to before `stop`. If `version` has a `head`, a further request checks it."""

    link: str
    version: Version
    start: Annotated[int, msgspec.Meta(ge=0)]
    stop: Annotated[int, msgspec.Meta(ge=1)]
    personal_targets: tuple[str, ...] = ()
    """See `Mirror`. The relay must not use them: a short link leads every client to the same personal one."""


async def open_range(session: OriginSession, request: RelayRequest) -> Response:
    """Return a response with a known length that begins at the wanted byte and has the version. Raises `GatewayError`."""

    def check_redirect(target: str) -> None:
        if target in request.personal_targets:
            raise GatewayError(retry.RANGE_MISMATCH, "relay.refused")

    session.check_redirect = check_redirect
    if request.version.head:
        with closing(await _open(session, request, ByteRange(0, HEAD_BYTES))) as first:
            await first.read_head()
        if first.head_hash != request.version.head:
            raise _mismatch()
    return await _open(session, request, ByteRange(request.start, request.stop))


async def _open(session: OriginSession, request: RelayRequest, wanted: ByteRange) -> Response:
    """Unlike `RemoteFile`, reject any doubtful response: the download can do without a relay.

    The request has no If-Range, because a server may then leave out the validators.
    """
    response, known = await session.get(request.link, wanted.headers), request.version
    seen = version_of(response.headers, response.extent.size, "", session.clock.now())
    is_same = match(known.validator, seen.validator) and compare(known, seen) is Verdict.SAME
    has_form = (seen.size, seen.media_type, seen.encoding) == (known.size, known.media_type, "")
    if not (is_same and has_form and response.extent.start == wanted.start and response.extent.length):
        response.close()
        raise _mismatch()
    return response


def _mismatch() -> GatewayError:
    return GatewayError(retry.RANGE_MISMATCH, "failure.range_mismatch")
