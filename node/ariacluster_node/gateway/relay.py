"""Fetch a range of a file, or a whole small one, for the download of another node.

A relay keeps nothing between requests. It follows the link itself, so it gets cookies and signed addresses of its own.
"""

from contextlib import closing
from typing import Annotated

import msgspec

from ariacluster.domain import error_codes
from ariacluster_node.gateway.content.response import HEAD_BYTES, Response
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.gateway.versions import Verdict, Version, compare, match, version_of


class FileRequest(msgspec.Struct, frozen=True, tag="file"):
    """A request to a relay for one small file of a group, with the fields of the file's `Entry`.

    The answer is a `SmallFile` or nil, in MessagePack.
    """

    link: str
    path: str
    size: int | None
    checksum: str | None


class RelayRequest(msgspec.Struct, frozen=True, tag="range"):
    """A request to a relay for the bytes of `link` from `start` to before `stop`."""

    link: str
    version: Version
    """The version that the bytes must have. If it has a `head`, the relay checks that with a further request."""
    start: Annotated[int, msgspec.Meta(ge=0)]
    stop: Annotated[int, msgspec.Meta(ge=1)]
    personal_targets: tuple[str, ...] = ()
    """Redirect targets with a token, which the requesting node has used. The relay must not use them too: a short link leads
    every client to the same personal URL."""


async def open_range(session: OriginSession, request: RelayRequest) -> Response:
    """Request a range for another node, and return a response that begins at the wanted byte and has a known length.

    Raises `GatewayError`, also if the server has another version than the request names.
    """

    def check_redirect(target: str) -> None:
        if target in request.personal_targets:
            raise GatewayError(error_codes.RANGE_MISMATCH, "relay.refused")

    session.check_redirect = check_redirect
    if request.version.head:
        with closing(await _open(session, request, ByteRange(0, HEAD_BYTES))) as first:
            await first.read_head()
        if first.head_hash != request.version.head:
            raise _mismatch()
    return await _open(session, request, ByteRange(request.start, request.stop))


async def _open(session: OriginSession, request: RelayRequest, wanted: ByteRange) -> Response:
    """Request a range, and raise `GatewayError` unless the response clearly has the requested version.

    Unlike `RemoteFile`, this investigates no doubt, because the download can do without a relay. The request has no If-Range,
    because a server may then leave out the validators.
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
    return GatewayError(error_codes.RANGE_MISMATCH, "failure.range_mismatch")
