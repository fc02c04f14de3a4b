"""Parse untrusted XML in chunks. The parser collects all attributes of a tag before a handler can stop it, and they take thirty
times the memory of their text."""

from xml.parsers import expat

CHUNK_BYTES = 128 * 1024

MAX_TAG_BYTES = 4 * CHUNK_BYTES
"""Limit of a tag, comment or declaration. Text may be longer."""


def parse_in_chunks(parser: expat.XMLParserType, data: bytes) -> bool:
    """Parse a whole document. Stop and return False at a tag that is too long. Raises the errors of the parser."""
    for start in range(0, len(data), CHUNK_BYTES):
        if start - parser.CurrentByteIndex > MAX_TAG_BYTES:
            return False
        parser.Parse(data[start : start + CHUNK_BYTES], False)
    parser.Parse(b"", True)
    return True
