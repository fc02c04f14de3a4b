"""Parsing of Metalink 3 and 4, and of invalid documents."""

import tracemalloc

import pytest

from ariacluster.domain.documents.metalink import MAX_ELEMENTS, V3, V4, MetalinkFile, read_metalink, rewrite
from ariacluster.domain.errors import InvalidInput

HASH = "ab" * 32


def v4(inside: str) -> bytes:
    return f'<?xml version="1.0" encoding="UTF-8"?><metalink xmlns="{V4}">{inside}</metalink>'.encode()


def refused(data: bytes) -> str:
    with pytest.raises(InvalidInput) as caught:
        read_metalink(data)
    assert caught.value.field == "metalink"
    return caught.value.detail


def test_version_4() -> None:
    link = read_metalink(
        v4(f"""
        <published>2026-01-01T00:00:00Z</published>
        <file name="isos/a&amp;b.iso"><size>8</size>
          <url>http://last.example/</url><url priority="2"> http://b.example/a </url><url priority="1">ftp://c.example/a</url>
          <url priority="3">gopher://d.example/</url>
          <metaurl mediatype="torrent" priority="1">http://b.example/a.torrent</metaurl>
          <hash type="md5">{"0" * 32}</hash><hash type="sha-256">{HASH.upper()}</hash><hash type="tiger">00</hash>
          <pieces length="4" type="sha-256"><hash>{"c" * 64}</hash><hash>{"d" * 64}</hash></pieces>
        </file>
        <file name="b"><url>http://b.example/b</url></file>""")
    )
    assert link.files == (
        MetalinkFile(
            "isos/a&b.iso",
            8,
            ("ftp://c.example/a", "http://b.example/a", "http://last.example/"),
            f"sha-256={HASH}",
            ("http://b.example/a.torrent",),
        ),
        MetalinkFile("b", 0, ("http://b.example/b",)),
    )
    assert link.size == 8


def test_version_3() -> None:
    link = read_metalink(
        f"""<metalink version="3.0" xmlns="{V3}"><files><file name="a"><size>5</size>
        <verification><hash type="sha1">{"e" * 40}</hash><pieces type="sha1" length="1"><hash piece="0">x</hash></pieces>
        </verification><resources maxconnections="2"><url type="http" preference="10">http://slow.example/a</url>
        <url type="http" preference="90">http://fast.example/a</url><url type="bittorrent">http://x.example/a.torrent</url>
        </resources></file></files></metalink>""".encode()
    )
    assert link.files == (
        MetalinkFile(
            "a",
            5,
            ("http://fast.example/a", "http://slow.example/a"),
            f"sha-1={'e' * 40}",
            ("http://x.example/a.torrent",),
        ),
    )


@pytest.mark.parametrize("name", ["", "../x", "/etc/passwd", "a/../../b", "..\\b", "a&#10;b"])
def test_name_stays_in_its_folder(name: str) -> None:
    assert "points outside the download folder" in refused(
        v4(f'<file name="{name}"><url>http://a.example/</url></file>')
    )


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "not valid XML"),
        (b"d4:infode", "not valid XML"),
        (b"<html/>", "not a Metalink"),
        (b"<metalink/>", "not a Metalink"),
        (b"<metalink xmlns='https://www.metalinker.org/'/>", "its root is 'https://www.metalinker.org/ metalink'"),
        (v4(""), "contains no files"),
        (v4('<file name="a"/>'), "no link"),
        (v4('<file name="a"><url>javascript:alert(1)</url></file>'), "no link"),
        (v4('<file name="a"><url>http://a&#10;b/</url></file>'), "too long or invalid"),
        (v4('<file name="a"><url>http://a/' + "x" * 9000 + "</url></file>"), "too long or invalid"),
        (v4('<file name="a"><size>-1</size></file>'), "not a number"),
        (v4("<a>" * 20 + "</a>" * 20), "nested too deeply"),
        (v4("<a/>" * MAX_ELEMENTS), "too many"),
        (b'<?xml version="1.0" encoding="x-none"?><metalink/>', "encoding"),
    ],
)
def test_unusable_document_is_refused(data: bytes, text: str) -> None:
    assert text in refused(data)


@pytest.mark.parametrize(
    "declared",
    [
        '<!DOCTYPE metalink [<!ENTITY a "ha"><!ENTITY b "&a;&a;&a;&a;">]>',
        '<!DOCTYPE metalink [<!ENTITY a "ha"><!ENTITY b "&#38;a;&#38;a;">]>',
        '<!DOCTYPE metalink [<!ENTITY a SYSTEM "file:///etc/passwd">]>',
        pytest.param(f'<!DOCTYPE metalink [<!ENTITY a "{"x" * 5000}">]><!-- {"&a;" * 1000} -->', id="large entity"),
        pytest.param(f'<!DOCTYPE metalink [<!ATTLIST url a CDATA "{"x" * 1_000_000}">]>', id="large default"),
        '<!DOCTYPE metalink [<!ENTITY % x SYSTEM "http://127.0.0.1/"> %x;]>',
    ],
)
def test_dangerous_declarations_are_refused(declared: str) -> None:
    whole = v4('<file name="a"><url>http://a.example/</url></file>').decode().replace("?>", f"?>{declared}")
    assert "DOCTYPE" in refused(whole.encode())


def test_aria2_gets_no_dtd() -> None:
    declared = b'?><!DOCTYPE metalink SYSTEM "file:///etc/passwd" [<!ENTITY host "http://a.example">]>'
    data = rewrite(v4('<file name="a"><url>&host;/a</url></file>').replace(b"?>", declared), ["a"], lambda _: {})
    assert b"DOCTYPE" not in data
    assert b">http://a.example/a<" in data


def with_dtd(declarations: str, elements: str) -> bytes:
    document = v4(f'<file name="a"><url>http://a.example/</url></file>{elements}')
    return document.replace(b"?>", f"?><!DOCTYPE metalink [{declarations}]>".encode())


@pytest.mark.parametrize(
    "declaration", ['<!ENTITY m{} "http://mirror.example/pub">', "<!ATTLIST x attribute{} CDATA #IMPLIED>"]
)
def test_long_document_with_a_harmless_dtd_is_accepted(declaration: str) -> None:
    assert read_metalink(with_dtd("".join(map(declaration.format, range(100))), "<x>&amp;</x>" * 3000)).files


def test_dtd_with_too_many_declarations_is_refused() -> None:
    assert "DOCTYPE" in refused(with_dtd("".join(f'<!ATTLIST x a{n} CDATA "">' for n in range(1001)), ""))


@pytest.mark.parametrize("namespace", ["a}b", pytest.param("n" * 1000, id="long")])
def test_unusable_namespace_is_refused(namespace: str) -> None:
    assert "namespace" in refused(with_dtd("", f'<x xmlns="{namespace}"/>'))


def test_long_namespace_is_not_copied_into_attributes() -> None:
    attributes = "".join(f' p:a{n}=""' for n in range(500))
    tracemalloc.start()
    try:
        refused(v4(f'<x xmlns:p="{"n" * 100_000}"{attributes}/>'))
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("size", ["", "<size>50000000</size>"])
@pytest.mark.parametrize("length", ["1", "+1", " 01", "0"])
def test_tiny_pieces_of_a_large_file_are_refused(size: str, length: str) -> None:
    file = '<file name="a"><pieces length="{}" type="sha-1"/>{}<url>http://a.example/</url></file>'
    assert "too small" in refused(v4(file.format(length, size)))
    assert read_metalink(v4(file.format(16_384, size))).files


def test_name_that_no_system_can_open_is_refused() -> None:
    assert "4,096 characters" in refused(v4(f'<file name="{"a/" * 200_000}b"><url>http://a.example/</url></file>'))


@pytest.mark.parametrize(
    "template",
    [
        f'<metalink xmlns="{V4}">[<file name="NAME"><url> http://a/?b&amp;c </url><url>ftp://a/</url>'
        '<metaurl mediatype="torrent">http://a/t</metaurl></file>]</metalink>',
        f'<metalink version="3.0" xmlns="{V3}"><files>[<file name="NAME"><resources><url>http://a/?b&amp;c</url>'
        '<url>ftp://a/</url><url type="bittorrent">http://a/t</url></resources></file>]</files></metalink>',
    ],
    ids=["4", "3"],
)
def test_each_file_gets_its_own_links(template: str) -> None:
    start, file, end = template.replace("]", "[").split("[")
    data = (start + file.replace("NAME", "x") + file.replace("NAME", "y") + end).encode()
    changed = rewrite(data, ["v", "w"], lambda one: {"http://a/?b&c": f"http://{one.name}/", "http://a/t": "http://t/"})
    assert [(one.name, one.urls, one.documents) for one in read_metalink(changed).files] == [
        (name, (f"http://{name}/", "ftp://a/"), ("http://t/",)) for name in "vw"
    ]
