"""The files that a real aria2c leaves in the staging folder, and the names under which the downloader lists them."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ariacluster.domain.documents.metalink import V4
from ariacluster.host import paths
from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.document_file import DocumentFile, file_of
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.aria2.interface import Aria2Limits, Detail, Download, ForbiddenName, Job
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.storage import partial_downloads
from tests.support.aria2_programs import NEXT, PACKAGED, program
from tests.support.servers.origin import Origin, serving
from tests.support.servers.torrent import Bencodable, bencode
from tests.support.waiting import until

pytestmark = pytest.mark.integration

GID = "00000000000000aa"
PIECE = 16384
SLOW = {"max-download-limit": "64K"}
ODD_NAMES = ["README", "readme", "a", "a.aria2", "[METADATA]a", "Why?/con.txt", "why_/CON.txt", "dot.", "x" * 255]
ODD_FILES = {name: bytes([number]) * (20_000 + number) for number, name in enumerate(ODD_NAMES)} | {"empty": b""}


class Bench:
    def __init__(self, downloader: Aria2Downloader, origin: Origin, folder: Path) -> None:
        self.downloader, self.origin, self.folder = downloader, origin, folder

    def torrent(self, name: str, files: Mapping[str, bytes]) -> DocumentFile:
        """Return a torrent with a web seed. The file `""` makes it a single file."""
        for path, content in files.items():
            self.origin.put(f"/{name}/{path}" if path else f"/{name}", content)
        whole = b"".join(files.values())
        listed: Bencodable = [{"length": len(body), "path": [*path.split("/")]} for path, body in files.items()]
        info: dict[str, Bencodable] = {
            "name": name,
            "piece length": PIECE,
            "pieces": b"".join(hashlib.sha1(whole[at : at + PIECE]).digest() for at in range(0, len(whole), PIECE)),
        }
        info |= {"length": len(whole)} if "" in files else {"files": listed}
        return file_of("torrent", bencode({"info": info, "url-list": self.origin.url("/")}), {})

    def metalink(self, files: Sequence[tuple[str, bytes]], extra: str = "") -> DocumentFile:
        elements = ""
        for number, (name, content) in enumerate(files):
            self.origin.put(f"/{number}", content)
            link = self.origin.url(f"/{number}")
            elements += f'<file name="{name}"><size>{len(content)}</size><url>{link}</url>{extra}</file>'
        return file_of("metalink", f'<metalink xmlns="{V4}">{elements}</metalink>'.encode(), {})

    async def start(self, document: DocumentFile | None, *urls: str, **fields: Any) -> None:
        job = Job(gid=GID, urls=urls, folder=self.folder, document=document, **fields)
        assert await self.downloader.add_all([job]) == [None]

    async def detail(self, good: Callable[[Detail], object]) -> Detail:
        async def seen() -> Detail | None:
            detail = await self.downloader.detail(GID)
            return detail if detail and good(detail) else None

        detail = await until(seen, "the download runs")
        assert detail is not None
        return detail

    async def result(self) -> dict[str, bytes]:
        """Return the content of the finished files by their own names."""

        async def ended() -> Download | None:
            download = (await self.downloader.poll())[GID]
            return download if download.status in ("complete", "error") else None

        download = await until(ended, "the download has ended")
        assert download is not None
        assert download.status != "error", download
        assert (await self.downloader.poll())[GID].files == download.files
        return await asyncio.to_thread(
            lambda: {file.name: (self.folder / file.path).read_bytes() for file in download.files}
        )


@pytest.fixture(params=[PACKAGED, NEXT])
async def bench(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Bench]:
    for name in ("data", "files"):
        (tmp_path / name).mkdir()
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    downloader = Aria2Downloader(
        tmp_path / "data", network, flags=Aria2Flags(dht=False, lpd=False), aria2c=await program(request.param)
    )
    async with serving() as origin:
        await downloader.start()
        try:
            yield Bench(downloader, origin, tmp_path / "files")
        finally:
            await downloader.stop()
            await network.close()


async def test_torrent_lists_every_file_under_its_own_name(bench: Bench) -> None:
    await bench.start(bench.torrent("Part 2: Why?", ODD_FILES))
    assert await bench.result() == {f"Part 2: Why?/{name}": content for name, content in ODD_FILES.items()}


async def test_torrent_lists_only_selected_files(bench: Bench) -> None:
    options = {"select-file": "2", "bt-remove-unselected-file": "false"}
    await bench.start(bench.torrent("[METADATA].aria2", ODD_FILES), options=options)
    assert await bench.result() == {"[METADATA].aria2/readme": ODD_FILES["readme"]}


async def test_metalink_lists_every_file_under_its_own_name(bench: Bench) -> None:
    await bench.start(bench.metalink([*ODD_FILES.items(), ("a", b"again"), (".ariacluster/a", b"ours")]))
    assert await bench.result() == ODD_FILES | {"a.1": b"again", ".ariacluster.2/a": b"ours"}


async def test_selected_variant_of_a_metalink_gets_no_number(bench: Bench) -> None:
    await bench.start(bench.metalink([("setup.exe", b"en"), ("setup.exe", b"de")]), options={"select-file": "2"})
    assert await bench.result() == {"setup.exe": b"de"}


async def test_running_metalink_lists_the_files_that_it_will_have(bench: Bench) -> None:
    await bench.downloader.set_limits(Aria2Limits(slots=1, download_limit=20_000))
    signature = '<signature mediatype="application/pgp-signature">signed</signature>'
    files = [("c", b"small"), ("b?", bytes(2_000_000)), ("a", b"waits")]
    await bench.start(bench.metalink(files, signature))
    detail = await bench.detail(lambda detail: detail.files[2].available is None)
    assert [(file.name, file.available) for file in detail.files[::2]] == [("a", 0), ("b?", None), ("c", 5)]
    await bench.downloader.set_limits(Aria2Limits(slots=1))
    assert list(await bench.result()) == [file.name for file in detail.files]
    assert len(detail.files) == 6


@pytest.mark.parametrize("path", ["a?", ""], ids=["folder", "file"])
async def test_torrent_with_an_odd_name_can_be_resumed(bench: Bench, path: str) -> None:
    await bench.start(bench.torrent("Part 2: Why?", {path: b"x" * 2_000_000}), options=SLOW)
    detail = await bench.detail(lambda detail: detail.pieces.strip("0"))
    assert [file.name for file in detail.files] == [f"Part 2: Why?/{path}".rstrip("/")]
    await bench.downloader.remove_all([GID])
    assert await asyncio.to_thread(partial_downloads.completed_bytes, bench.folder) > 0


@pytest.mark.parametrize("name", ["settings.aria2", "[METADATA]a", "a:b", "con.txt", "dot."])
async def test_plain_download_has_the_name_of_its_link(bench: Bench, name: str) -> None:
    bench.origin.put(f"/{name}", b"new")
    await asyncio.to_thread((bench.folder / "left by an earlier attempt").write_bytes, b"old")
    await bench.start(None, bench.origin.url(f"/{name}"))
    assert await bench.result() == {name: b"new"}


@pytest.mark.parametrize(("out", "name"), [(None, "a:b"), ("a_b", "a:b"), ("c?", "c?")], ids=["link", "resumed", "out"])
async def test_running_plain_download_shows_its_own_name(bench: Bench, out: str | None, name: str) -> None:
    bench.origin.put("/a:b", bytes(2_000_000))
    await bench.start(None, bench.origin.url("/a:b"), out=out, options=SLOW)
    detail = await bench.detail(lambda detail: detail.files[0].length)
    assert [file.name for file in detail.files] == [name]


async def test_windows_takes_no_unchecked_names_from_the_torrent_of_a_metalink(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    def metalink(link: str) -> DocumentFile:
        file = f'<file name="a"><metaurl mediatype="torrent" name="a">{link}</metaurl></file>'
        return file_of("metalink", f'<metalink xmlns="{V4}">{file}</metalink>'.encode(), {})

    monkeypatch.setattr(paths, "sys", SimpleNamespace(platform="win32"))
    job = Job(gid=GID, urls=(), folder=bench.folder, document=metalink(f"magnet:?xt=urn:btih:{'0' * 40}"))
    [refusal] = await bench.downloader.add_all([job])
    assert isinstance(refusal, ForbiddenName) and "cannot use a magnet link" in str(refusal)
    await bench.start(metalink(bench.origin.put("/t.torrent", bench.torrent("t", {"a": b"a", "com1": b"b"}).data)))

    async def error() -> str:
        return (await bench.downloader.poll())[GID].error_message

    assert "engine.torrent_name" in str(await until(error, "the download has failed"))
