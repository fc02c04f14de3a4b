"""The name of a file, and the comparison of a range with the first response."""

from pathlib import Path

import pytest

from ariacluster.domain.error_codes import CANNOT_RESUME, RANGE_MISMATCH
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.remote_file import ByteRange, RemoteFile
from ariacluster_node.gateway.version_record import VersionRecord
from tests.support.servers.scripted import file, scripted
from tests.unit.gateway.test_origin_session import session
from tests.unit.gateway.test_response_headers import parsed

BODY = bytes(2000)


async def opened(network: OriginNetwork, link: str, folder: Path) -> RemoteFile:
    remote = RemoteFile(session(network, link), VersionRecord(folder), [link], FileSpec())
    (await remote.open(remote.mirrors[0], ByteRange())).close()
    return remote


@pytest.mark.parametrize(
    ("first", "part", "code"),
    [
        ('ETag: W/"1"', 'ETag: W/"2"', RANGE_MISMATCH),
        ("ETag: 1", "ETag: 2", RANGE_MISMATCH),
        ('ETag: W/"1"', 'ETag: "1"', 0),
        ("Content-Type: video/mp4", "Content-Type: application/json", CANNOT_RESUME),
        ("Content-Type: video/mp4", "Content-Type: application/octet-stream", 0),
        ("Content-Type: text/plain", "Content-Type: text/plain; charset=utf-8", 0),
        ("Content-Type: text/html\nContent-Disposition: attachment", "Content-Type: text/html", 0),
        ("X: 1", "Content-Encoding: gzip", CANNOT_RESUME),
        ("X: 1", "Content-Encoding: identity", 0),
    ],
)
async def test_range_is_compared_with_the_first_response(
    network: OriginNetwork, tmp_path: Path, first: str, part: str, code: int
) -> None:
    headers, found = parsed(first.splitlines()), 0
    async with scripted(lambda asked: file(asked, BODY, headers)) as server:
        remote = await opened(network, f"{server.url}/f", tmp_path)
        headers = parsed([part])
        try:
            (await remote.open(remote.mirrors[0], ByteRange(5))).close()
        except GatewayError as error:
            found = error.code
    assert found == code


async def test_file_is_staged_under_a_name_that_every_disk_accepts(network: OriginNetwork, tmp_path: Path) -> None:
    headers = {"Content-Disposition": 'attachment; filename="a: b?.mkv"'}
    async with scripted(lambda asked: file(asked, BODY, headers)) as server:
        remote = await opened(network, f"{server.url}/get", tmp_path)
    assert (remote.name, remote.final_name) == ("a_ b_.mkv", "a: b?.mkv")
