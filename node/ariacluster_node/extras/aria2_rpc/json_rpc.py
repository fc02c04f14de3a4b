"""JSON-RPC 2.0 messages as aria2 reads and writes them."""

import base64
import binascii
from collections.abc import Mapping
from typing import Any

import msgspec

from ariacluster_node.api.request_parsing import MAX_VALUES, count_values
from ariacluster_node.extras.aria2_rpc.bounded_response import Delimiters, Response, Syntax
from ariacluster_node.extras.aria2_rpc.errors import RpcError
from ariacluster_node.extras.aria2_rpc.methods import Call

PARSE_ERROR = RpcError("Parse error.", -32700)
TOO_LARGE = RpcError("The request has too many values. Split it.", -32700)
INVALID_REQUEST = RpcError("Invalid Request.", -32600)
INVALID_PARAMS = RpcError("Invalid params.", -32602)

SYNTAX = Syntax(
    encode=msgspec.json.encode,
    array=Delimiters(b"[", b"]"),
    struct=Delimiters(b"{", b"}"),
    member=Delimiters(b'"%s":', b""),
    separator=b",",
    fault=lambda error: {"code": error.code, "message": error.message},
)


async def answer(response: Response, text: bytes | str) -> int:
    """Answer a request or a batch, whose calls run in order. Return the HTTP status."""
    text = text.encode(errors="replace") if isinstance(text, str) else text
    if (values := count_values(text)) > MAX_VALUES:
        return _add_error(response, None, TOO_LARGE)
    try:
        response.hold_values(values)
        request = msgspec.json.decode(text)
        if not isinstance(request, dict | list):
            is_number = isinstance(request, int | float) and not isinstance(request, bool)
            return _add_error(response, None, PARSE_ERROR if is_number else INVALID_REQUEST)
        batch = [request] if isinstance(request, dict) else [entry for entry in request if isinstance(entry, dict)]
        # The response repeats the ids, which can have any length.
        response.reserve(len(batch), len(msgspec.json.encode([entry.get("id") for entry in batch])))
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return _add_error(response, None, PARSE_ERROR)
    except RpcError as error:
        return _add_error(response, None, error)
    if isinstance(request, dict):
        return await _answer_one(response, request)
    response.body += b"["
    for place, entry in enumerate(batch):
        response.body += b"," if place else b""
        await _answer_one(response, entry)
    response.body += b"]"
    return 200


async def _answer_one(response: Response, request: dict[str, Any]) -> int:
    request_id, method, parameters = request.get("id"), request.get("method"), request.get("params", [])
    if "id" not in request or not isinstance(method, str):
        return _add_error(response, request_id, INVALID_REQUEST)
    if not isinstance(parameters, list):
        return _add_error(response, request_id, INVALID_PARAMS)
    head = b'{"id":%s,"jsonrpc":"2.0","result":' % msgspec.json.encode(request_id)
    try:
        await response.add_result(Call(method, parameters), Delimiters(head, b"}"))
    except RpcError as error:
        return _add_error(response, request_id, error)
    return 200


def _add_error(response: Response, request_id: Any, error: RpcError) -> int:
    """Write an error object to the response, and return its HTTP status."""
    response.body += msgspec.json.encode({"id": request_id, "jsonrpc": "2.0", "error": SYNTAX.fault(error)})
    return error.http_status


def notification(method: str, gid: str) -> str:
    """Return the JSON-RPC notification that announces an event, such as `aria2.onDownloadStart`, for a download."""
    return msgspec.json.encode({"jsonrpc": "2.0", "method": method, "params": [{"gid": gid}]}).decode()


def request_of(query: Mapping[str, str]) -> bytes:
    """Convert the query string of a GET to the JSON of a request.

    The query has `method`, `id` and `params` (base64), or only `params` for a batch.
    """
    try:
        parameters = base64.b64decode(query.get("params", ""), validate=True)
    except binascii.Error, ValueError:
        return b"{}"
    if "method" not in query:
        return parameters or b"{}"
    request = {"method": query["method"]} | ({"id": query["id"]} if "id" in query else {})
    return msgspec.json.encode(request)[:-1] + (b',"params":' + parameters if parameters else b"") + b"}"
