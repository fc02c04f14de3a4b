"""XML-RPC messages, which Sonarr, Radarr and others use.

The XML is untrusted: document types, and with them entities, are refused, and nesting is limited.
"""

import base64
import re
import xmlrpc.client
from typing import Any
from xml.parsers import expat

from ariacluster.xml_chunks import parse_in_chunks
from ariacluster_node.api.request_parsing import MAX_VALUES, count_values
from ariacluster_node.extras.aria2_rpc.bounded_response import Delimiters, Response, Syntax
from ariacluster_node.extras.aria2_rpc.errors import RpcError
from ariacluster_node.extras.aria2_rpc.methods import Call

MAX_DEPTH = 64
"""Limit of nested elements. A `system.multicall` with options needs about 20."""

AROUND_RESULT = Delimiters(
    b"<?xml version='1.0'?>\n<methodResponse>\n<params>\n<param>\n",
    b"</param>\n</params>\n</methodResponse>\n",
)

_NOT_XML = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
"""Matches the characters that XML can't contain, even escaped (XML 1.0, section 2.2).

One of them in a torrent's comment would make a whole list unreadable.
"""


def _to_bytes(xml: str) -> bytes:
    return _NOT_XML.sub("\ufffd", xml).encode()


def _encode(value: Any) -> bytes:
    """Encode a value as the XML element `<value>`. The library encodes only parameter lists, so their tags are cut."""
    text = xmlrpc.client.Marshaller().dumps([value])
    return _to_bytes(text.removeprefix("<params>\n<param>\n").removesuffix("</param>\n</params>\n"))


SYNTAX = Syntax(
    encode=_encode,
    array=Delimiters(b"<value><array><data>", b"</data></array></value>"),
    struct=Delimiters(b"<value><struct>", b"</struct></value>"),
    member=Delimiters(b"<member><name>%s</name>", b"</member>"),
    separator=b"",
    fault=lambda error: {"faultCode": error.code, "faultString": error.message},
)


class InvalidXml(Exception):
    """The body is not an XML-RPC call."""


async def answer(response: Response, call: Call) -> None:
    """Write the response to a call."""
    try:
        response.reserve(1)
        await response.add_result(call, AROUND_RESULT)
    except RpcError as error:
        fault = xmlrpc.client.Fault(error.code, error.message)
        response.body += _to_bytes(xmlrpc.client.dumps(fault, methodresponse=True))


def parse_call(body: bytes) -> Call:
    """Parse a call. Raises `InvalidXml`."""
    if count_values(body) > MAX_VALUES:
        raise InvalidXml
    unmarshaller = xmlrpc.client.Unmarshaller()
    unmarshaller.xml(None, None)  # type: ignore[arg-type]  # expat has decoded the text
    parser = expat.ParserCreate()
    parser.buffer_text = True
    depth = 0

    def start(tag: str, attributes: dict[str, str]) -> None:
        nonlocal depth
        depth += 1
        if depth > MAX_DEPTH:
            raise InvalidXml
        unmarshaller.start(tag, attributes)

    def end(tag: str) -> None:
        nonlocal depth
        depth -= 1
        unmarshaller.end(tag)

    def refuse(*_: object) -> None:
        raise InvalidXml

    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = unmarshaller.data
    parser.StartDoctypeDeclHandler = refuse
    try:
        if not parse_in_chunks(parser, body):
            raise InvalidXml
        parameters, method = unmarshaller.close(), unmarshaller.getmethodname()
    except expat.ExpatError, xmlrpc.client.Error, ValueError, TypeError, LookupError, ArithmeticError:
        raise InvalidXml from None
    if not method:
        raise InvalidXml
    return Call(method, [_as_json(value) for value in parameters])


def _as_json(value: Any) -> Any:
    """Return the value as a JSON-RPC client would send it: documents in base64."""
    match value:
        case xmlrpc.client.Binary():
            return base64.b64encode(value.data).decode()
        case list() | tuple():
            return [_as_json(item) for item in value]
        case dict():
            return {name: _as_json(item) for name, item in value.items()}
        case bool() | int() | float() | str() | None:
            return value
    return str(value)
