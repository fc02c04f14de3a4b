"""The encoding of torrents, without the imports of a swarm, so that it works on every system."""

from collections.abc import Mapping, Sequence

type Bencodable = "int | bytes | str | Sequence[Bencodable] | Mapping[str, Bencodable]"


def bencode(value: Bencodable) -> bytes:
    """BEP 3: integers, byte strings (text as UTF-8), lists, and dictionaries sorted by their raw keys."""
    match value:
        case bool():
            raise TypeError("bencode has no booleans: use 0 or 1")
        case int():
            return b"i%de" % value
        case bytes():
            return b"%d:%s" % (len(value), value)
        case str():
            return bencode(value.encode())
        case Mapping():
            pairs = sorted((key.encode(), item) for key, item in value.items())
            return b"d" + b"".join(bencode(key) + bencode(item) for key, item in pairs) + b"e"
        case _:
            return b"l" + b"".join(bencode(item) for item in value) + b"e"
