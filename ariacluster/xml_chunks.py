"""Parse untrusted XML in chunks, so that a huge tag can't use up the memory.

The parser collects all attributes of a tag before a handler can stop it, and they take thirty times the memory of their text.
"""

from xml.parsers import expat

CHUNK_BYTES = 128 * 1024

MAX_TAG_BYTES = 4 * CHUNK_BYTES
"""The maximum size of one XML tag or declaration. Text and comments may be longer."""


def disable_deferral(parser: expat.XMLParserType) -> None:
    """Make the parser read each chunk at once, so that `CurrentByteIndex` is the start of the unfinished tag.

    Since version 2.6, Expat waits for more data after a long tag, to avoid quadratic time. `MAX_TAG_BYTES` does that here.
    """
    if hasattr(parser, "SetReparseDeferralEnabled"):
        parser.SetReparseDeferralEnabled(False)


def parse_in_chunks(parser: expat.XMLParserType, data: bytes) -> bool:
    """Parse a whole document. Stop and return False at a tag that is too long. Raises the errors of the parser."""
    disable_deferral(parser)
    start = 0
    while start < len(data):
        stop, unfinished = start + CHUNK_BYTES, parser.CurrentByteIndex
        if start - unfinished > MAX_TAG_BYTES:
            if not data.startswith(b"<!--", unfinished):
                return False
            comment_end = data.find(b"-->", unfinished + 4) + 3
            if comment_end <= start:  # The XML comment is never closed, so the document is refused.
                return False
            # Pass the rest of a long comment at once. The parser would read it from its start again for each chunk.
            stop = comment_end
        parser.Parse(data[start:stop], False)
        start = stop
    parser.Parse(b"", True)
    return True
