"""The paths that aria2 clients send, and those that they read back."""

import base64
from collections.abc import AsyncIterator

import pytest

from ariacluster.domain.settings import ClusterSettings
from ariacluster_node.state.commands import UpdateSettings
from tests.support.fakes.site import FakeSite

from .test_methods import TORRENT, URL, RpcClient, served


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("m")
    await site.commit(UpdateSettings(ClusterSettings(path_aliases=r"/mnt, /mnt/nas, D:\Media, \\nas\share")))
    return site


@pytest.fixture
async def rpc(site: FakeSite) -> AsyncIterator[RpcClient]:
    async with served(site) as client:
        yield client


async def shown(rpc: RpcClient, gid: str) -> tuple[str, str, str]:
    """Return `dir`, `out` and the path of the file."""
    options, status = await rpc.call("getOption", gid), await rpc.call("tellStatus", gid)
    assert status["dir"] == options["dir"]
    return options["dir"], options["out"], status["files"][0]["path"]


@pytest.mark.parametrize(
    "dir", ["tv", "./tv", "/downloads/tv/", "/downloads//x/../tv", "/mnt/nas/tv", r"d:\media\tv", r"\\nas\share\tv"]
)
async def test_client_reads_back_what_it_has_set(site: FakeSite, rpc: RpcClient, dir: str) -> None:
    out = "sub/a: b?.bin"
    own = await rpc.call("addUri", [URL], {"dir": dir, "out": out})
    assert await rpc.call("changeGlobalOption", {"dir": dir}) == "OK"
    assert (await rpc.call("getGlobalOption"))["dir"] == dir
    for gid in (own, await rpc.call("addUri", [URL], {"dir": "", "out": out})):
        assert site.nodes["m"].task(gid).spec.dir == "tv/sub"
        assert await shown(rpc, gid) == (dir, out, f"{dir}/{out}")


@pytest.mark.parametrize(
    "dir", ["/", "/srv/tv", "/downloads2", "/downloads/../etc", "a/../..", r"C:\tv", r"C:\..\tv", "~/x"]
)
async def test_folder_elsewhere_is_refused_with_the_valid_ones(rpc: RpcClient, dir: str) -> None:
    gid, torrent = await rpc.call("addUri", [URL]), base64.b64encode(TORRENT).decode()
    for call in (("addUri", [URL]), ("addTorrent", torrent, [URL]), ("changeOption", gid), ("changeGlobalOption",)):
        assert "/downloads, /mnt, /mnt/nas" in await rpc.call(*call, {"dir": dir})


@pytest.mark.parametrize("path", ["../f", r"a\..\..\f", r"C:\f"])
async def test_name_that_leaves_its_folder_is_refused(rpc: RpcClient, path: str) -> None:
    for options in ({"out": path}, {"index-out": ["1=a", f"2={path}"]}):
        assert "leads out of its folder" in await rpc.call("addUri", [URL], options)


@pytest.mark.parametrize(
    ("out", "name"),
    [("/a//b", "a/b"), ("a\tb", "a_b"), (".ariacluster/a", "_.ariacluster/a"), ("x" * 4_000 + ".a", "x" * 253 + ".a")],
    ids=["slashes", "tab", "reserved", "long"],
)
async def test_odd_name_is_cleaned_up(rpc: RpcClient, out: str, name: str) -> None:
    assert await shown(rpc, await rpc.call("addUri", [URL], {"out": out})) == ("/downloads", out, f"/downloads/{name}")


@pytest.mark.parametrize(("name", "folder"), [("Film\u200e\t1", "Film__1"), (r"AC\DC", "AC/DC"), ("~a", "_~a")])
async def test_odd_folder_is_reported_as_it_is_created(site: FakeSite, rpc: RpcClient, name: str, folder: str) -> None:
    gid = await rpc.call("addUri", [URL], {"dir": f"/mnt/{name}", "out": "a"})
    assert site.nodes["m"].task(gid).spec.dir == folder
    assert await shown(rpc, gid) == (f"/mnt/{folder}", "a", f"/mnt/{folder}/a")


async def test_out_names_a_torrent_only_if_it_is_not_followed(site: FakeSite, rpc: RpcClient) -> None:
    for follow, expected in (("false", ("sub", "b.torrent")), ("true", ("", None))):
        gid = await rpc.call("addUri", ["http://origin/a.torrent"], {"out": "sub/b.torrent", "follow-torrent": follow})
        spec = site.nodes["m"].task(gid).spec
        assert (spec.dir, spec.out) == expected


async def test_paths_follow_changes(rpc: RpcClient) -> None:
    gid = await rpc.call("addUri", [URL], {"dir": "tv", "out": "one/a"})
    await rpc.call("changeOption", gid, {"out": "two/b"})
    assert await shown(rpc, gid) == ("tv", "two/b", "tv/two/b")
    await rpc.call("changeOption", gid, {"dir": "/mnt/x"})
    assert await shown(rpc, gid) == ("/mnt/x", "two/b", "/mnt/x/two/b")
    for patch, expected in (
        ({"out": "c"}, ("/mnt/x", "two/c", "/mnt/x/two/c")),
        ({"dir": "y"}, ("/mnt/y", "c", "/mnt/y/c")),
    ):
        async with rpc.session.patch(f"{rpc.url}/tasks/{gid}", json=patch, raise_for_status=True):
            assert await shown(rpc, gid) == expected


@pytest.mark.parametrize("aliases", ["/", "tv", "/a, /b/.."])
async def test_alias_must_be_an_absolute_folder(rpc: RpcClient, aliases: str) -> None:
    async with rpc.session.patch(f"{rpc.url}/settings", json={"path_aliases": aliases}) as response:
        assert (response.status, (await response.json())["field"]) == (400, "path_aliases")
