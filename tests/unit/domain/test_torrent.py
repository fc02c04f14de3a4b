"""Parsing of valid and invalid torrents."""

import hashlib
from pathlib import Path

import pytest

from ariacluster.domain.documents.torrent import MAX_DEPTH, MAX_VALUES, Bencode, TorrentFile, read_torrent, with_links
from ariacluster.domain.errors import InvalidInput
from tests.support.servers.torrent import Bencodable, bencode, make_hybrid, make_torrent

type Loose = "Bencodable | None"


def info(**changes: Loose) -> dict[str, Bencodable]:
    """Return a valid torrent with these keys overridden. None removes a key."""
    good: dict[str, Bencodable] = {"name": "a.iso", "piece length": 4, "pieces": b"x" * 40, "length": 8}
    return {key: value for key, value in {**good, **changes}.items() if value is not None}


def torrent(**changes: Loose) -> bytes:
    return bencode({"info": info(**changes)})


def refused(data: bytes) -> str:
    with pytest.raises(InvalidInput) as caught:
        read_torrent(data)
    assert caught.value.field == "torrent"
    return caught.value.detail


def test_single_file_torrent_from_another_tool(tmp_path: Path) -> None:
    content = tmp_path / "größe.bin"
    content.write_bytes(bytes(700_000))
    made = make_torrent(content, "http://127.0.0.1/announce")
    read = read_torrent(made.data)
    assert (read.name, read.info_hash, read.size) == ("größe.bin", made.infohash, 700_000)
    assert read.files == (TorrentFile("größe.bin", 700_000),) and read.single
    assert read.created == 1_700_000_000


def test_multi_file_torrent_from_another_tool(tmp_path: Path) -> None:
    (tmp_path / "set" / "deep").mkdir(parents=True)
    (tmp_path / "set" / "a").write_bytes(b"1")
    (tmp_path / "set" / "deep" / "b").write_bytes(b"22")
    made = make_torrent(tmp_path / "set", "http://127.0.0.1/announce")
    read = read_torrent(made.data)
    assert read.files == (TorrentFile("a", 1), TorrentFile("deep/b", 2)) and not read.single
    assert (read.name, read.info_hash, read.size) == ("set", made.infohash, 3)


def test_info_hash_uses_the_raw_bytes() -> None:
    """Unsorted keys violate the specification, but other clients hash them unchanged."""
    odd = b"d6:lengthi8e4:name5:a.iso6:pieces40:" + b"x" * 40 + b"12:piece lengthi4ee"
    read = read_torrent(b"d4:info" + odd + b"e")
    assert read.info_hash == hashlib.sha1(odd).hexdigest()


def test_nested_info_key_is_ignored() -> None:
    read = read_torrent(bencode({"azureus": {"info": {"x": 1}}, "info": info()}))
    assert read.info_hash == hashlib.sha1(bencode(info())).hexdigest()


@pytest.mark.parametrize("name", ["", ".", "..", "a/..", "/a", "a/", 7, None])
def test_name_stays_in_its_folder(name: Bencodable) -> None:
    assert "the name is missing or points outside the download folder" in refused(torrent(name=name))


@pytest.mark.parametrize("name", ["AC/DC", "a\\b", "\u202ea", "x" * 300])
def test_unusual_names_are_read_as_by_aria2(name: str) -> None:
    assert read_torrent(torrent(name=name)).name == name
    [file] = read_torrent(torrent(length=None, files=[{"length": 8, "path": [name]}])).files
    assert file.path == name


@pytest.mark.parametrize("path", [["Icon\r"], ["a", "b\nc"], ["a\tb"]])
def test_control_character_is_refused_with_the_name_of_the_file(path: list[str]) -> None:
    text = refused(torrent(length=None, files=[{"length": 8, "path": path}]))
    assert repr("/".join(path)) in text and "control character" in text


@pytest.mark.parametrize(
    ("paths", "cleaned"),
    [
        ([["a\0b"], ["\x1b\r"], ["\x7f"]], ["a_b", "__", "_"]),
        ([["/etc", "/a"], ["b", "", "c"], ["d/", "e"]], ["etc/a", "b/c", "d/e"]),
        ([["../a/./\x01"]], ["a/_"]),
        ([[b"caf\xe9"], [b"caf\xe8"], [b"../\xff"]], ["caf%E9", "caf%E8", "..%2F%FF"]),
        ([["a.txt"], ["/a.txt"], ["a.1.txt"]], ["a.txt", "a.1.txt", "a.1.2.txt"]),
        ([["a"], ["a", "b"]], ["a.1", "a/b"]),
        ([["a_"], ["a\x01 "]], ["a_", "a_ .1"]),
        ([[".pad", "1"], [".pad", "1"]], [".pad/1", ".pad/1"]),
    ],
)
def test_paths_that_aria2_can_load_are_cleaned(paths: list[Bencodable], cleaned: list[str]) -> None:
    files: list[Bencodable] = [{"length": 0, "path": path} for path in paths]
    assert [file.path for file in read_torrent(torrent(files=files, pieces=b"")).files] == cleaned


def test_padding_does_not_count(tmp_path: Path) -> None:
    for name, size in (("a", 20_000), ("b", 5)):
        (tmp_path / name).write_bytes(bytes(size))
    made = make_hybrid(tmp_path, piece_length=16384)
    read = read_torrent(made.data + b"\r\n")
    assert (read.info_hash, read.size) == (made.infohash, 20_005)
    assert [(file.length, file.padding) for file in read.files] == [(20_000, False), (12_768, True), (5, False)]


@pytest.mark.parametrize("path", [["..", "x"], ["a/../../x"], [""], [], "x", [["x"]]])
def test_path_stays_in_its_folder(path: Bencodable) -> None:
    assert "path" in refused(torrent(length=None, files=[{"length": 8, "path": path}]))


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"length": -1}, "length of a file is not a valid number"),
        ({"length": b"8"}, "length of a file is not a valid number"),
        ({"length": None}, "length of a file is not a valid number"),
        ({"length": 9}, "does not match the size"),
        ({"pieces": b"x" * 39}, "does not match the size"),
        ({"pieces": 4}, "does not match the size"),
        ({"piece length": 0}, "not a positive number"),
        ({"files": [], "length": None}, "list of files is empty"),
        ({"files": [3], "length": None}, "contains an invalid entry"),
        ({"pieces": None, "meta version": 2}, "does not support version 2"),
    ],
)
def test_torrent_unusable_by_aria2_is_refused(changes: dict[str, Loose], text: str) -> None:
    assert text in refused(torrent(**changes))


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "not a valid bencoded document"),
        (b"<html>", "not a valid bencoded document"),
        (b"d4:infod", "not a valid bencoded document"),
        (b"i-e", "not a valid bencoded document"),
        (b"i1", "not a valid bencoded document"),
        (b"i" + b"9" * 30 + b"e", "not a valid bencoded document"),
        (b"9999:x", "truncated"),
        (b"-1:x", "truncated"),
        (b"d4:infod1:ai1e1:ai2eee", "twice"),
        (b"d4:infode4:infodee", "twice"),
        (b"l" * (MAX_DEPTH + 2) + b"e" * (MAX_DEPTH + 2), "nested too deeply"),
        (b"l" + b"i0e" * MAX_VALUES + b"e", "too many"),
        (b"le", "'info' is missing"),
        (b"d4:infoi1ee", "'info' is missing"),
    ],
)
def test_invalid_torrent_is_refused(data: bytes, text: str) -> None:
    assert text in refused(data)


def test_every_truncation_is_refused() -> None:
    whole = torrent()
    for end in range(len(whole)):
        refused(whole[:end])


def test_bencoded_values_round_trip() -> None:
    value = {b"a": [1, -2, b"\xff\0"], b"b": {}}
    assert Bencode(b"d1:ali1ei-2e2:\xff\0e1:bdee").read() == value


def test_empty_first_part_of_a_path_is_ignored() -> None:
    data = b"d4:infod5:filesld6:lengthi0e4:pathl0:1:aeee4:name1:t12:piece lengthi1e6:pieces0:ee"
    assert read_torrent(data).files[0].path == "a"


@pytest.mark.parametrize("path", [[".pad", "3"], [".____padding_file", "0"], ["disc", "_____padding_file_0_"]])
def test_padding_without_attribute_is_recognized_by_its_path(path: list[str]) -> None:
    assert (
        read_torrent(torrent(length=None, files=[{"length": 5, "path": ["a"]}, {"length": 3, "path": path}])).size == 5
    )


def test_hybrid_torrent_with_deep_folders_is_accepted(tmp_path: Path) -> None:
    folder = tmp_path.joinpath(*"a" * 20)
    folder.mkdir(parents=True)
    (folder / "b").write_bytes(b"1")
    assert read_torrent(make_hybrid(tmp_path).data).size == 1


@pytest.mark.parametrize("field", [b"13:creation datei1.7E+9e", b"8:encoding1:a8:encoding1:b"])
def test_mistakes_that_aria2_ignores_are_accepted(field: bytes) -> None:
    assert read_torrent(b"d" + field + torrent()[1:]) == read_torrent(torrent())


@pytest.mark.parametrize(
    ("name_chars", "files", "seeds", "reason"),
    [(1_000_000, 2, 0, "4,096 characters"), (4_000, 40_000, 0, "too many files"), (1, 3_000, 3_000, "too many files")],
)
@pytest.mark.medium
def test_torrent_that_expands_quadratically_is_refused(name_chars: int, files: int, seeds: int, reason: str) -> None:
    listed: list[Bencodable] = [{"length": 0, "path": [str(number)]} for number in range(files)]
    links: list[Bencodable] = [f"http://a/{number}/" for number in range(seeds)]
    assert reason in refused(
        bencode({"info": info(name="n" * name_chars, files=listed, pieces=b""), "url-list": links})
    )


def test_piece_length_that_overflows_in_aria2_is_refused() -> None:
    assert "piece length" in refused(torrent(length=50_000_000, pieces=b"x" * 20, **{"piece length": 2**32 + 1}))


def test_each_folder_counts_once_against_the_limit() -> None:
    def with_paths(pattern: str) -> bytes:
        listed: list[Bencodable] = [{"length": 0, "path": [pattern.format(number)]} for number in range(1_000)]
        return bencode({"info": info(files=listed, pieces=b"")})

    assert len(read_torrent(with_paths("d/" * 90 + "{}/file")).files) == 1_000
    assert "50,000 folders" in refused(with_paths("{}/" + "d/" * 90 + "file"))


@pytest.mark.parametrize(("seeds", "changed"), [(" s ", b"S"), (["s", "t"], [b"S", b"T"]), (["s", 5], [b"S", b""])])
def test_other_links_keep_the_info_hash(seeds: Bencodable, changed: object) -> None:
    unsorted_info = b"d4:name1:a6:lengthi4e12:piece lengthi4e6:pieces20:%be" % (b"x" * 20)
    top: dict[str, Bencodable] = {
        "announce": "a",
        "announce-list": [["a", "b"], ["c"]],
        "comment": "d",
        "url-list": seeds,
    }
    data = bencode(top)[:-1] + b"4:info%be" % unsorted_info
    result = with_links(data, str.upper)
    found = Bencode(result).read()
    assert isinstance(found, dict) and unsorted_info in result
    assert [found[key.encode()] for key in top] == [b"A", [[b"A", b"B"], [b"C"]], b"d", changed]


def test_aria2_gets_the_only_tracker_in_place_of_an_empty_list() -> None:
    found = Bencode(with_links(bencode({"announce": "a", "announce-list": [], "info": {}}), str.upper)).read()
    assert isinstance(found, dict) and found[b"announce-list"] == [[b"A"]]
