import asyncio
from unittest.mock import Mock

import msgspec
import pytest
from aiohttp import StreamReader, web
from aiohttp.test_utils import make_mocked_request

from ariacluster.domain.errors import AriaClusterError, InvalidInput, NoLeader, UnsupportedMediaType
from ariacluster.protocol.address_quotas import Quota
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.api.request_parsing import parse_body
from ariacluster_node.api.responses import error_response, json_response
from ariacluster_node.api.server.client_limits import ANONYMOUS_BODIES


async def read(body: bytes, content_type: str = "application/json", shape: type = TaskCreate) -> object:
    payload = StreamReader(Mock(), 2**16, loop=asyncio.get_running_loop())
    payload.feed_data(body)
    payload.feed_eof()
    app = web.Application()
    app[ANONYMOUS_BODIES] = Quota(2**20, 2**20)
    request = make_mocked_request("POST", "/tasks", headers={"Content-Type": content_type}, payload=payload, app=app)
    return await parse_body(request, shape)


async def refused(body: bytes) -> InvalidInput:
    with pytest.raises(InvalidInput) as caught:
        await read(body)
    return caught.value


async def test_body_is_decoded_to_its_type() -> None:
    assert await read(b'{"url": "http://x"}') == TaskCreate(url="http://x")
    assert await read(b"{}", "application/json; charset=utf-8") == TaskCreate()


@pytest.mark.parametrize("content_type", ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"])
async def test_only_json_is_read(content_type: str) -> None:
    with pytest.raises(UnsupportedMediaType):
        await read(b"{}", content_type)


@pytest.mark.parametrize(
    ("body", "field", "detail"),
    [
        (b'{"url": 5}', "url", "Must be a text."),
        (b'{"urls": ["a", 5]}', "urls[1]", "Must be a text."),
        (b'{"tags": {"a": 5}}', "tags", "Each value must be a text."),
        (b"[]", None, "Must be an object with names and values."),
    ],
)
async def test_wrong_value_names_its_field(body: bytes, field: str | None, detail: str) -> None:
    error = await refused(body)
    assert (error.field, error.detail) == (field, detail)


async def test_unknown_field_is_named() -> None:
    error = await refused(b'{"url": "http://x", "colour": "red"}')
    assert (error.field, error.detail) == ("colour", "Unknown field 'colour'.")


class Inner(msgspec.Struct, forbid_unknown_fields=True):
    x: int = 0


class Outer(msgspec.Struct):
    inner: Inner


async def test_nested_unknown_field_is_named_with_its_path() -> None:
    with pytest.raises(InvalidInput) as caught:
        await read(b'{"inner": {"y": 1}}', shape=Outer)
    assert caught.value.field == "inner.y"


@pytest.mark.parametrize("body", [b"", b"{", b'{"url": "\xff"}', b"{} x"])
async def test_invalid_json_is_reported(body: bytes) -> None:
    assert (await refused(body)).detail.startswith("The body is not valid JSON: ")


def test_problem_has_its_code_and_retry_after() -> None:
    response = error_response(NoLeader("Nobody leads."))
    assert (response.status, response.content_type) == (503, "application/problem+json")
    assert response.headers["Retry-After"] == "1"
    assert isinstance(response.body, bytes)
    known = msgspec.json.decode(response.body)
    assert known == {"title": NoLeader.title, "status": 503, "detail": "Nobody leads.", "code": "no_leader"}


def test_validation_problem_has_a_field_and_no_retry_after() -> None:
    response = error_response(InvalidInput("Wrong.", field="url"))
    assert "Retry-After" not in response.headers
    assert isinstance(response.body, bytes)
    assert msgspec.json.decode(response.body)["field"] == "url"
    assert error_response(AriaClusterError("x")).status == 500


def test_response_is_json_with_headers() -> None:
    response = json_response({"a": 1}, status=201, headers={"Location": "/x"})
    assert (response.status, response.content_type, response.body) == (201, "application/json", b'{"a":1}')
    assert response.headers["Location"] == "/x"
