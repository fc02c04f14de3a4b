"""Encoded bodies, and what servers announce about a file. Small files share this logic with those of aria2."""

import base64
import gzip
import hashlib
import zlib
from compression import zstd
from typing import Any

import brotli
import pytest

from ariacluster.domain import error_codes
from ariacluster.domain.listing import Entry
from ariacluster_node.gateway.connections import MAX_BLOCK_BYTES, OriginNetwork
from ariacluster_node.gateway.content.codings import Decoder
from ariacluster_node.gateway.errors import GatewayError
from tests.support.servers.scripted import Response, scripted
from tests.unit.gateway.test_origin_session import session
from tests.unit.gateway.test_small_files import open_client

TEXT = b"".join(b"row,%d\n" % number for number in range(2000))
WRONG = TEXT[:-2] + b"x\n"
GZIP, ZSTD, BROTLI = gzip.compress(TEXT), zstd.compress(TEXT), brotli.compress(TEXT)


def b64(kind: str, body: bytes = TEXT) -> str:
    return base64.b64encode(hashlib.new(kind, body).digest()).decode()


async def fetch(network: OriginNetwork, *responses: Response, name: str = "a.csv", **options: Any) -> bytes:
    """Fetch a file whose link gets these responses in turn. All but the last become redirects."""
    for number, hop in enumerate(responses[:-1]):
        hop.status, hop.headers = 302, hop.headers | {"Location": f"/{number}"}
    left = list(responses)
    async with (
        scripted(lambda _: left.pop(0)) as server,
        open_client(network, server.url, options=options).connection() as connection,
    ):
        file = await connection.fetch(Entry(path=name, url=f"{server.url}/{name}"))
    assert file
    return file.data


def encoded(coding: str, body: bytes) -> Response:
    return Response(200, {"Content-Encoding": coding}, body)


@pytest.mark.parametrize(
    ("coding", "body"),
    [
        ("zstd", ZSTD),
        ("ZSTD", b"\x50\x2a\x4d\x18\1\0\0\0x" + zstd.compress(TEXT[:9]) + zstd.compress(TEXT[9:])),
        ("br", BROTLI),
        ("deflate", zlib.compress(TEXT)),
        ("deflate", zlib.compress(TEXT, wbits=9)),
        ("deflate", zlib.compress(TEXT, wbits=-15)),
        ("identity, x-gzip", GZIP),
        ("aws-chunked,gzip", GZIP),
        ("gzip, gzip", gzip.compress(GZIP)),
        ("br\r\nContent-Encoding: zstd", zstd.compress(BROTLI)),
        *((label, TEXT) for label in ("zstd", "UTF-8", "utf-8-sig", "latin1", "Shift_JIS", "none", "text/csv")),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_body_is_decoded(network: OriginNetwork, coding: str, body: bytes) -> None:
    assert await fetch(network, encoded(coding, body)) == TEXT


@pytest.mark.parametrize(
    ("name", "coding", "body", "expected"),
    [
        ("a.tar.zst", "zstd", ZSTD, ZSTD),
        ("a.js.br", "br", BROTLI, BROTLI),
        ("a.tar.Z", "x-compress", b"\x1f\x9d", b"\x1f\x9d"),
        ("a.tar.gz", "br", brotli.compress(GZIP), GZIP),
        ("a.tar.gz", "deflate", zlib.compress(GZIP), GZIP),
        ("a.tar.gz", "gzip, zstd", zstd.compress(GZIP), GZIP),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_archive_keeps_only_its_own_coding(
    network: OriginNetwork, name: str, coding: str, body: bytes, expected: bytes
) -> None:
    assert await fetch(network, encoded(coding, body), name=name) == expected


@pytest.mark.parametrize(
    ("coding", "body", "reason"),
    [
        ("compress", b"\x1f\x9d", "unknown_coding"),
        ("dcb, gzip", GZIP, "unknown_coding"),
        ("gzip,gzip,gzip,gzip", GZIP, "unknown_coding"),
        ("br", TEXT, "damaged_coding"),
        ("br", BROTLI + b"more", "damaged_coding"),
        ("zstd", ZSTD + b"more", "damaged_coding"),
        ("deflate", TEXT, "damaged_coding"),
        ("br", BROTLI[:-5], "connection"),
        ("zstd", ZSTD[:-5], "connection"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_body_that_cannot_be_decoded_is_refused(
    network: OriginNetwork, coding: str, body: bytes, reason: str
) -> None:
    with pytest.raises(GatewayError, match=reason):
        await fetch(network, encoded(coding, body))


@pytest.mark.parametrize("coding", ["br", "zstd", "deflate"])
async def test_bomb_is_decoded_in_blocks(coding: str) -> None:
    async def read_nothing() -> bytes:
        return b""

    zeros = bytes(8 * MAX_BLOCK_BYTES)
    body = brotli.compress(zeros, quality=2) if coding == "br" else (zstd if coding == "zstd" else zlib).compress(zeros)
    decoder, sizes = Decoder(coding, read_nothing, body), []
    assert await decoder.start()
    while block := await decoder.read():
        sizes.append(len(block))
    assert sum(sizes) == len(zeros) and max(sizes) <= 2 * MAX_BLOCK_BYTES


OF_FILE = [
    {"Digest": f"unixsum=1, MD5={b64('md5')}"},
    {"Digest": f"crc32c=AAAAAA==\r\nDigest: SHA={b64('sha1')}"},
    {"Repr-Digest": f"sha-512=:{b64('sha512')}:"},
    {"X-Linked-Etag": f'"{hashlib.sha256(TEXT).hexdigest()}"'},
    {"X-Checksum-Sha1": hashlib.sha1(TEXT).hexdigest()},
    {"Docker-Content-Digest": f"sha256:{hashlib.sha256(TEXT).hexdigest()}"},
    {"X-Goog-Hash": f"crc32c=AAAAAA==, md5={b64('md5')}"},
]
OF_BODY = [{"Content-Digest": f"sha-256=:{b64('sha256')}:"}, {"Content-MD5": b64("md5")}]


@pytest.mark.parametrize(
    ("hop", "headers"), [*((hop, one) for hop in (0, 1, 2) for one in OF_FILE), *((2, one) for one in OF_BODY)]
)
async def test_checksum_of_any_hop_counts(network: OriginNetwork, hop: int, headers: dict[str, str]) -> None:
    def chain(body: bytes) -> list[Response]:
        responses = [Response(), Response(), Response(body=body)]
        responses[hop].headers = headers
        return responses

    assert await fetch(network, *chain(TEXT)) == TEXT
    with pytest.raises(GatewayError, match="announced_checksum"):
        await fetch(network, *chain(WRONG))


@pytest.mark.parametrize(
    ("first", "last"),
    [
        (OF_FILE[0], {"Digest": f"SHA-512={b64('sha512', WRONG)}"}),
        (OF_FILE[0], {"Digest": f"MD5={b64('md5', WRONG)}"}),
        ({"X-Linked-Size": "5"}, {}),
    ],
)
async def test_mirror_cannot_vouch_for_itself(
    network: OriginNetwork, first: dict[str, str], last: dict[str, str]
) -> None:
    with pytest.raises(GatewayError) as caught:
        await fetch(network, Response(headers=first), Response(200, last, WRONG))
    assert caught.value.code == error_codes.WRONG_CHECKSUM


async def test_checksum_of_something_else_is_ignored(network: OriginNetwork) -> None:
    own = {"Repr-Digest": f"sha-256=:{b64('sha256', b'Moved')}:", "Content-MD5": b64("md5", WRONG), "Digest": "MD5=x"}
    stored = {"X-Goog-Hash": f"md5={b64('md5', GZIP)}", "X-Goog-Stored-Content-Length": str(len(GZIP))}
    assert await fetch(network, Response(302, own, b"Moved"), Response(200, stored, TEXT)) == TEXT
    assert await fetch(network, Response(200, OF_FILE[0], WRONG), **{"no-want-digest-header": "true"}) == WRONG


@pytest.mark.parametrize("hashed", [TEXT, BROTLI], ids=["decoded", "encoded"])
async def test_checksum_may_describe_either_form_of_an_encoded_file(network: OriginNetwork, hashed: bytes) -> None:
    digest = {"Digest": f"SHA-256={b64('sha256', hashed)}"}
    assert await fetch(network, Response(headers=digest), encoded("br", BROTLI)) == TEXT
    with pytest.raises(GatewayError, match="announced_checksum"):
        await fetch(network, Response(headers=digest), encoded("br", brotli.compress(WRONG)))


@pytest.mark.parametrize(("path", "expected"), [("/get.php", "b.zip"), ("/7", "b.zip"), ("/a.iso", "a.iso")])
async def test_redirect_names_a_file_that_has_no_name(network: OriginNetwork, path: str, expected: str) -> None:
    hop = Response(302, {"Location": "/blob", "Content-Disposition": "attachment; filename=b.zip"})
    async with scripted(lambda request: Response() if request.path == "/blob" else hop) as server:
        response = await session(network, link := server.url + path).get(link, {})
        response.close()
    assert response.name_for(link) == expected
