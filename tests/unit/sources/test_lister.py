"""Listings from servers that lie, break off or never end."""

import asyncio
import gzip
import traceback
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from ariacluster.domain import folder_links
from ariacluster.domain.errors import InvalidInput, ListingFailed, NotAFolder
from ariacluster.domain.listing import Entry, SkippedEntry
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.sources import folder_tree, lister, page_budget, page_requests, walk
from ariacluster_node.sources.interface import Listing
from ariacluster_node.system.clock import SystemClock
from tests.support.servers.scripted import Request, Response, Script, redirect, scripted

HTML = {"Content-Type": "text/html"}


@pytest.fixture(autouse=True)
def no_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_requests, "RETRY_DELAYS_S", (0, 0, 0))
    monkeypatch.setattr(page_requests, "RATE_LIMIT_DELAYS_S", {503: (0, 0, 0)})
    monkeypatch.setattr(page_requests, "MAX_GAP_S", 0.01)


def index(*links: str, extra: str = "") -> Response:
    anchors = "".join(f'<a href="{link}">x</a>' for link in links)
    return Response(200, HTML, f"<html><title>Index of /d/</title>{anchors}{extra}</html>".encode())


def bucket(*keys: str, token: str | None = None) -> Response:
    objects = "".join(f"<Contents><Key>{key}</Key><Size>1</Size></Contents>" for key in keys)
    more = (
        ""
        if token is None
        else f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>"
    )
    return Response(
        body=f"<ListBucketResult>{objects}{more}<EncodingType>url</EncodingType></ListBucketResult>".encode()
    )


def properties(*links: str, prolog: str = "") -> Response:
    found = "".join(f"<response><href>{link}</href></response>" for link in links)
    return Response(207, body=f'{prolog}<multistatus xmlns="DAV:">{found}</multistatus>'.encode())


def site(pages: dict[str, Response]) -> Script:
    return lambda request: pages.get(request.target) or pages.get(request.path, Response(404))


async def listing_of(
    script: Script, source: str = "", exclude: tuple[str, ...] = (), detect: bool = False, rest: str = ""
) -> Listing:
    """List /d/ as a node that may use no other server on its machine."""
    network = OriginNetwork(Resolver().addresses)
    async with scripted(script) as server:
        spec = TaskSpec(urls=(f"{server.url}/d/{rest}",), group=GroupSpec(source=source, exclude=exclude))
        try:
            found = await lister.SourceLister(network, SystemClock()).list_files(
                spec, local_servers=(server.address,), detect=detect
            )
        finally:
            await network.close()
    assert all(entry.url.startswith(f"{server.url}/d/") for _, entry in found.entries)
    return found


async def listed(script: Script, source: str = "", **fields: Any) -> dict[str, Entry]:
    """Return the files of a listing that hides nothing."""
    found = await listing_of(script, source, **fields)
    assert not any(entry.is_blocking for entry in found.entries.skipped())
    return {entry.path: entry for _, entry in found.entries}


async def partly_listed(script: Script, source: str = "") -> tuple[list[str], SkippedEntry]:
    """Return the paths of a listing, and its only skipped entry."""
    found = await listing_of(script, source)
    [skipped] = found.entries.skipped()
    return [entry.path for _, entry in found.entries], skipped


async def failure(script: Script, source: str = "") -> str:
    with pytest.raises(ListingFailed) as caught:
        await listed(script, source)
    return caught.value.message


async def test_only_links_to_children_count() -> None:
    others = [
        "../",
        "..",
        "/",
        "./",
        "?C=N;O=D",
        "#top",
        "mailto:a@b",
        "//other.test/d/x",
        "/e/x",
        "?zip=.",
        "a?delete",
        "",
    ]
    extra = """<!-- <a href="no"> --><script>'<a href="no">'</script><!--><A title="a>b" data-href=no HREF=c>"""
    assert list(await listed(site({"/d/": index("a", "./a#x", "/d/b?download", *others, extra=extra)}))) == [
        "a",
        "b",
        "c",
    ]


@pytest.mark.parametrize(
    ("source", "page", "code"),
    [
        ("index", index("ok", "..%2Fbad"), "outside"),
        ("index", index("ok", "%2Fetc%2Fbad"), "outside"),
        ("index", index("ok", "%2e%2e/"), "outside"),
        ("index", index("ok", extra='<a href="../../bad.zip">bad.zip</a>'), "elsewhere"),
        ("index", index("ok", extra='<a href="http://169.254.169.254/bad.zip"><img> bad.zip</a>'), "elsewhere"),
        ("s3", bucket("d/ok", "d/../bad"), "outside"),
        ("s3", bucket("d/ok", "bad"), "outside"),
        ("s3", bucket("d/ok", "d/" + "bad/" * 101 + "x"), "long_path"),
        ("webdav", properties("/d/", "/d/ok", "/d/../bad"), "outside"),
        ("webdav", properties("/d/", "http://127.0.0.1:1/d/ok", "/d/..%2Fbad"), "outside"),
    ],
)
async def test_bad_name_is_skipped(source: str, page: Response, code: str) -> None:
    paths, skipped = await partly_listed(lambda _: page, source)
    assert (paths, skipped.reason) == (["ok"], f"listing.{code}")
    assert "ok" in await listed(lambda _: page, source, exclude=("*bad*", ".."))


@pytest.mark.parametrize(
    ("source", "page", "names", "expected"),
    [
        ("index", index, ["a%00.x", "a_.x"], {"a_.x": "a_.x", "a_.1.x": "a%00.x"}),
        ("index", index, ["%E9.x", "%C3%A9.x"], {"é.x": "%C3%A9.x", "é.1.x": "%E9.x"}),
        ("s3", bucket, ["d/to//a", "d//b"], {"to/a": "to//a", "b": "/b"}),
        ("s3", bucket, ["d/a//b", "d/a/b"], {"a/b": "a/b", "a/b.1": "a//b"}),
        ("s3", bucket, ["d/a", "d/a/b", "d/a.1"], {"a.1": "a.1", "a.2": "a", "a/b": "a/b"}),
    ],
)
async def test_taken_name_gets_a_number_in_any_order(
    source: str, page: Callable[..., Response], names: list[str], expected: dict[str, str]
) -> None:
    for response in (page(*names), page(*reversed(names))):
        found = await listed(site({"/": response, "/d/": response}), source)
        assert {path: entry.url.partition("/d/")[2] for path, entry in found.items()} == expected


@pytest.mark.parametrize(
    ("page", "code"),
    [
        (Response(403), "failure.refused_link"),
        (Response(503), "failure.overloaded"),
        (Response(200, HTML, index("a", "b").body, cut=50), "detail.closed"),
        (
            Response(head=b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n", body=index("a").body[:-7]),
            "listing.malformed",
        ),
        (Response(200, HTML, b"<title>Welcome</title>"), "listing.hidden"),
        (redirect("/d/"), "listing.redirected"),
    ],
)
async def test_unreadable_subfolder_is_skipped(page: Response, code: str) -> None:
    script = site({"/d/": index("ok", "sub/"), "/d/sub/": page})
    paths, skipped = await partly_listed(script)
    assert (paths, skipped.path, skipped.is_blocking) == (["ok"], "sub", True)
    assert code in skipped.reason
    assert list(await listed(script, exclude=("sub",))) == ["ok"]
    assert code in await failure(site({"/d/": index("sub/"), "/d/sub/": page}))


async def test_viewer_beside_an_archive_hides_nothing() -> None:
    script = site({"/d/": index("set.zip", "set.zip/"), "/d/set.zip/": redirect("/view.php"), "/view.php": index("x")})
    paths, skipped = await partly_listed(script)
    assert (paths, skipped.path, skipped.is_blocking) == (["set.zip"], "set.zip", False)


async def test_own_page_of_a_subfolder_gives_the_files_that_it_links_to() -> None:
    own = Response(
        200, HTML | {"Last-Modified": "Wed, 01 Jan 2025 00:00:00 GMT"}, b'<a href="a.zip"><a href="../b.zip">'
    )
    paths, skipped = await partly_listed(site({"/d/": index("sub/"), "/d/sub/": own}))
    assert (paths, skipped) == (["b.zip", "sub/a.zip", "sub/index.html"], SkippedEntry("sub", "listing.hidden", True))


async def test_folder_may_redirect_to_another_one_of_the_group() -> None:
    script = site({"/d/": index("latest/"), "/d/latest/": redirect("/d/v2/"), "/d/v2/": index("a")})
    assert list(await listed(script)) == ["latest/a"]


def web_page(*links: str, title: str = "Files", extra: str = "") -> Response:
    """Return a page that no web server has generated. The text of each link is its address."""
    anchors = "".join(f'<a href="{link}">{link}</a>' for link in links)
    return Response(200, HTML, f"<html><title>{title}</title>{anchors}{extra}</html>".encode())


def attachment(name: str) -> Response:
    return Response(200, {"Content-Disposition": f'attachment; filename="{name}"'}, b"data")


FILE = Response(body=b"data")
LOGIN = web_page("register.php", title="Sign in", extra="<input type=password>")
BUSY = web_page(title="Wait", extra="One moment, please.")
INDEX = "Index of /d/"
TERMS = '<a href="/terms.pdf">Terms</a>'

LINKS: dict[str, tuple[dict[str, Response], list[str]]] = {
    "names in the query": ({"": web_page("get?name=a.zip", "get?name=b.zip"), "get": FILE}, ["a.zip", "b.zip"]),
    "hashes": (
        {"": web_page("g.php?hash=x", "g.php?hash=y"), "g.php?hash=x": attachment("a"), "g.php?hash=y": attachment("b")},
        ["a", "b"],
    ),
    "tokens": ({"": web_page("g.php?token=x", "g.php?token=y"), "g.php": attachment("a")}, ["a", "a.1"]),
    "session": ({"": web_page("g.php?id=3&sid=S3CRET"), "g.php": FILE}, ["g.php?id=3"]),
    "own path": ({"": web_page("?doc=x", "?dl=1"), "?doc=x": attachment("a"), "?dl=1": attachment("b")}, ["a", "b"]),
    "versions": ({"": web_page("a.zip?year=1", "a.zip?year=2"), "a.zip": FILE}, ["a.1.zip", "a.zip"]),
    "same content": ({"": web_page("a.zip", "a.zip?v=2"), "a.zip": Response(200, {"ETag": '"1"'}, b"x")}, ["a.zip"]),
    "key": ({"": web_page("LICENSE?k=x", "run.php?k=y"), "LICENSE": FILE, "run.php": FILE}, ["LICENSE", "run.php"]),
    "next page": (
        {"": web_page("a.x", "?s=2"), "?s=2": web_page("b.x", "?s=3"), "?s=3": web_page("c.x", "?s=2")},
        ["a.x", "b.x", "c.x"],
    ),
    "next page or folder": ({"": web_page("a.x", "?p=2"), "?p=2": web_page("b.x", "?p=1")}, ["a.x", "b.x"]),
    "next document": ({"": web_page("a.x", "2.html"), "2.html": web_page("b.x"), "b.x": FILE}, ["2.html", "a.x", "b.x"]),
    "other language": ({"": web_page("a.x", "?lang=de"), "?lang=de": web_page("a.x?lang=de", "?lang=en")}, ["a.x"]),
    "other year": (
        {"": web_page("a.x", "?y=1"), "?y=1": web_page("a.x?y=1"), "a.x": FILE, "a.x?y=1": Response(body=b"older")},
        ["a.1.x", "a.x"],
    ),
    "viewer": ({"": web_page("a.x", "?view=a.x"), "?view=a.x": Response(500)}, ["a.x"]),
    "viewer with a link": (
        {"": web_page("?path=b.txt"), "?path=b.txt": web_page("?path=b.txt&raw=1"), "?path=b.txt&raw=1": FILE},
        ["b.txt"],
    ),
    "folders like words": (
        {"": web_page("?dir=Edit", "?dir=desc"), "?dir=Edit": web_page("Edit/a.x"), "?dir=desc": web_page("desc/b.x")},
        ["Edit/a.x", "desc/b.x"],
    ),
    "folder like a number": ({"": web_page("?p=7"), "?p=7": web_page("?p=7&dl=a.x"), "?p=7&dl=a.x": FILE}, ["7/a.x"]),
    "folder with a key": ({"": web_page("s/?k=1"), "s/?k=1": web_page("a.x")}, ["s/a.x"]),
    "empty folder": ({"": web_page("a.x", "?dir=b.com"), "?dir=b.com": web_page("?dir=", title="b")}, ["a.x"]),
    "empty folder without a slash": (
        {"": web_page("a.x", "e.d", title=INDEX), "e.d": web_page(title="Index of /d/e.d")}, ["a.x"],
    ),
    "empty folder in other words": (
        {"": web_page("a.x", "e", title="listing directory /d/"), "e": web_page(title="listing directory /d/e")}, ["a.x"],
    ),
    "empty folder with a relative title": (
        {"": web_page("a.x", "e.d"), "e.d": redirect("/d/e.d/"), "e.d/": web_page(title="Index of d/e.d/")}, ["a.x"],
    ),
    "session in the path": (
        {"": web_page("a;b=c.x", "s/;jsessionid=n0"), "s/;jsessionid=n0": web_page("../;jsessionid=n0", "b.x;jsessionid=n0")},
        ["a;b=c.x", "s/b.x"],
    ),
    "download below the name": ({"": web_page("a.x", extra='<a href="a.x/download">a.x</a>'), "a.x": BUSY}, ["a.x"]),
    "file named download": ({"": web_page("s/download")}, ["s/download"]),
    "file and folder of one name": ({"": web_page("s", "s/"), "s/": web_page("a")}, ["s.1", "s/a"]),
    "file index.php": ({"": web_page("index.php"), "index.php": FILE}, ["index.php"]),
    "script index.php": ({"": web_page("a.x", "index.php"), "index.php": web_page("a.x")}, ["a.x"]),
    "footer": ({"": web_page("a.x", extra='<footer><a href="/KEYS.asc">KEYS.asc</a></footer>')}, ["a.x"]),
    "readme": ({"": web_page("a.x", title=INDEX, extra='<p><a href="//b.test/Next.js">Next.js</a>')}, ["a.x"]),
}  # fmt: skip


def folder_site(pages: dict[str, Response]) -> Script:
    return site({f"/d/{link}": page for link, page in pages.items()})


@pytest.mark.parametrize("case", LINKS)
async def test_each_link_is_followed_or_known_to_be_harmless(case: str) -> None:
    pages, expected = LINKS[case]
    found = await listing_of(folder_site(pages), "index")
    assert ([entry.path for _, entry in found.entries], list(found.entries.skipped())) == (expected, [])


@pytest.mark.parametrize(
    ("pages", "path", "code", "is_blocking"),
    [
        ({"": web_page("a.x", "s/"), "s/": LOGIN}, "s", "other_page", True),
        ({"": web_page("a.x", "?dir=s"), "?dir=s": BUSY}, "s", "other_page", True),
        ({"": web_page("a.x", "?page=2"), "?page=2": BUSY}, "", "other_page", True),
        ({"": web_page("a.x", "?s=2&token=secret"), "?s=2&token=secret": LOGIN}, "", "unknown_link", True),
        ({"": web_page("a.x", "v.php?id=1"), "v.php": web_page("b.x")}, "", "unknown_link", True),
        ({"": web_page("a.x", "?path=b.txt"), "?path=b.txt": web_page("?path=")}, "b.txt", "viewer", True),
        ({"": web_page("a.x", "a.x/*view*/"), "a.x/*view*/": FILE}, "a.x/*view*", "viewer", False),
        ({"": web_page("a.x", "a.x/stats/all")}, "a.x/stats/all", "viewer", False),
        (
            {"": web_page("a.x", title=INDEX, extra='<a href="a.x.info">Details</a>'), "a.x.info": web_page("a.x")},
            "a.x.info", "viewer", False,
        ),
        ({"": web_page("a.x", "/browse/s/")}, "s", "elsewhere", True),
        ({"": web_page("a.x", "s/", extra=TERMS), "s/": web_page(extra=TERMS)}, "", "link_else", False),
        ({"": web_page("a.x", title=INDEX, extra='<a href="old.x">old.x@</a>')}, "old.x", "dead_link", False),
        ({"": Response(200, HTML | {"Last-Modified": "x"}, web_page("a.x").body)}, "", "hidden", False),
    ],
)  # fmt: skip
async def test_link_that_is_left_out_is_named(
    pages: dict[str, Response], path: str, code: str, is_blocking: bool
) -> None:
    paths, skipped = await partly_listed(folder_site(pages), "index")
    assert (paths, skipped.path, skipped.is_blocking) == (["a.x"], path, is_blocking)
    assert skipped.reason.startswith(f"listing.{code}") and "secret" not in skipped.reason


@pytest.mark.parametrize("link", ["?del=a.x", "?do=deleteFile&id=1", "remove.php?file=a.x", "a.x?rename", "?x=1"])
async def test_command_is_named_but_not_requested(link: str) -> None:
    def script(request: Request) -> Response:
        asked.add(request.target)
        return web_page("a.x", extra=f'<a href="{link}">{"Delete" if link == "?x=1" else ""}</a>')

    asked: set[str] = set()
    paths, skipped = await partly_listed(script, "index")
    assert (paths, asked, skipped.is_blocking) == (["a.x"], {"/d/", "/d/a.x"}, False)


async def test_server_with_unknown_json_is_asked_for_html() -> None:
    json = Response(200, {"Content-Type": "application/json"}, b'{"files":[]}')
    html = folder_site({"": web_page("s/"), "s/": web_page("a.x")})
    found = await listed(lambda request: json if "json" in request.headers.get("accept", "") else html(request))
    assert list(found) == ["s/a.x"]


async def test_link_to_another_node_of_a_script_is_not_followed() -> None:
    script = folder_site({"?node=5": web_page("a.x", "?node=1"), "?node=1": web_page("above.x")})
    found = await listing_of(script, "index", rest="?node=5")
    assert [entry.path for _, entry in found.entries] == ["a.x"]
    assert [entry.is_blocking for entry in found.entries.skipped()] == [True]


@pytest.mark.parametrize(("before", "after"), [([9], [9, 10]), ([10, 9], [9]), ([2, 3], [1, 2, 3])])
async def test_files_with_one_name_keep_their_numbers(before: list[int], after: list[int]) -> None:
    async def listing(ids: list[int], key: str) -> Listing:
        page = web_page(*(f"g.php?key={key}&id={number}" for number in ids))
        return await listing_of(folder_site({"": page, "g.php": attachment("r.pdf")}), "index")

    def paths_by_id(found: Listing) -> dict[int, str]:
        return {int(entry.url.rpartition("=")[2]): entry.path for _, entry in found.entries}

    old, new = await listing(before, "x"), await listing(after, "y")
    assert new.namesakes
    for _, entry in old.entries:
        new.namesakes.restore(entry)
    assert sorted(paths_by_id(new)) == after
    assert all(paths_by_id(old).get(number, path) == path for number, path in paths_by_id(new).items())


async def test_error_does_not_keep_its_page() -> None:
    page = Response(207, body=properties("/d/" + "a" * 100_000).body)
    with pytest.raises(ListingFailed) as caught:
        await listing_of(lambda _: page, "webdav")
    assert not any(frame.f_locals.get("body") for frame, _ in traceback.walk_tb(caught.tb))


async def test_folder_without_a_slash_may_look_like_a_file() -> None:
    script = site({"/d/": index("a.x", "s.x"), "/d/s.x": redirect("/d/s.x/"), "/d/s.x/": index("b.x")})
    assert list(await listed(script)) == ["a.x", "s.x/b.x"]


async def test_entry_on_another_server_is_missed() -> None:
    page = index("a", extra='<a href="//other.test/b.iso">b.iso</a>')
    assert await partly_listed(site({"/d/": page})) == (["a"], SkippedEntry("b.iso", "listing.elsewhere", True))


async def test_link_may_select_a_subfolder_of_a_script() -> None:
    script = site(
        {"/d/?dir=s": index("?dir=", "?dir=t", "top.zip", "s/a.zip", "?dir=s/b"), "/d/?dir=s/b": index("s/b/c")}
    )
    found = await listing_of(script, rest="?dir=s")
    assert (found.name, [entry.path for _, entry in found.entries]) == ("s", ["a.zip", "b/c"])


async def test_loop_is_left_out_but_a_folder_that_repeats_by_chance_is_not() -> None:
    def script(request: Request) -> Response:
        is_in_loop = request.path.startswith("/d/s/s/")
        return index("b.x", "up/") if is_in_loop else index("a.x", "s/")

    paths, skipped = await partly_listed(script)
    assert (paths, skipped) == (["a.x", "s/a.x", "s/s/b.x"], SkippedEntry("s/s/up", "listing.loop"))


@pytest.mark.parametrize("rest", ["s/Tok3n", "index.php/s/Tok3n?path=%2F"])
async def test_nextcloud_share_is_read_with_webdav(rest: str) -> None:
    address = "/d/public.php/dav/files/Tok3n/"
    script = site({address: properties(address, f"{address}a")})
    for source in ("", "nextcloud"):
        assert list(await listed(script, source, rest=rest)) == ["a"]
    assert folder_links.may_be_folder(f"https://a/{rest}")
    assert list(await listed(script, rest=rest, detect=True)) == ["a"]


async def test_large_pages_of_all_listings_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each page fits only alone, and all begin at the same time."""
    monkeypatch.setattr(page_budget, "BUDGET_BYTES", 1_000_000)
    monkeypatch.setattr(page_budget, "FREE_BYTES", 0)
    large = Response(200, HTML | {"Content-Encoding": "gzip"}, gzip.compress(bytes(index("a.x").body) + b" " * 900_000))
    script = site({"/d/": index(*(f"{n}/" for n in range(4)))} | {f"/d/{n}/": large for n in range(4)})
    open_pages: list[page_requests.Page] = []
    held = []
    read = page_requests.PageRequests._read

    async def watched_read(*arguments: Any, **keywords: Any) -> page_requests.Page:
        open_pages.append(page := await read(*arguments, **keywords))
        held.append(sum(len(one.body) for one in open_pages))
        return page

    monkeypatch.setattr(page_requests.PageRequests, "_read", watched_read)
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    shared = lister.SourceLister(network, SystemClock())
    async with scripted(script) as server:
        spec = TaskSpec(urls=(f"{server.url}/d/",), group=GroupSpec(source="index"))
        found = await asyncio.gather(*(shared.list_files(spec) for _ in range(3)))
        await network.close()
    assert [listing.file_count for listing in found] == [4, 4, 4]
    assert 900_000 < max(held) <= 1_000_000
    assert shared._budget._left == 1_000_000


@pytest.mark.parametrize("path", ["/d/", "/d/sub/"])
async def test_redirect_to_this_machine_is_refused(path: str) -> None:
    async with scripted(lambda _: index("secret")) as private:
        pages = {"/d/": index("sub/"), path: redirect(private.url + path)}
        assert "failure.local_server" in await failure(site(pages))
        assert not private.requests


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (index("a", extra='<a rel="nofollow next" href="?x=1&amp;y">'), "/d/?x=1&y"),
        (index("a", extra="<link href=/more/2 rel=next>"), "/more/2"),
        (index("a", "?page=1", "./?page=2#top", "../?page=3"), "/d/?page=2"),
        (index("a", "index.php?page=2"), "/d/index.php?page=2"),
        (Response(200, HTML | {"Link": '<?x>; rel="next"'}, index("a").body), "/d/?x"),
    ],
)
async def test_index_is_read_page_by_page(first: Response, second: str) -> None:
    assert list(await listed(site({"/d/": first, second: index("/d/b", "/d/?page=1")}))) == ["a", "b"]
    paths, skipped = await partly_listed(site({"/d/": first, second: Response(403)}))
    assert (paths, skipped.path, skipped.is_blocking) == (["a"], "", True)


async def test_query_turns_the_page_of_a_link_without_a_slash() -> None:
    script = site({"/d/s": index("s/a", "?page=2"), "/d/s?page=2": index("s/b")})
    assert list(await listed(script, rest="s")) == ["a", "b"]


@pytest.mark.parametrize("link", ["javascript:void(0)", "../chapter-2/"])
async def test_next_link_that_is_no_page_of_the_folder_is_ignored(link: str) -> None:
    assert list(await listed(site({"/d/": index("a", extra=f'<a rel=next href="{link}">')}))) == ["a"]


async def test_each_folder_has_its_own_limit_of_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(walk, "SPARE_PAGES", 1)
    assert list(await listed(site({"/d/": index("s/", "?page=1"), "/d/s/": index("a", "?page=1")}))) == ["s/a"]


async def test_names_of_one_folder_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folder_tree, "MAX_FOLDER_CHARS", 5)
    assert "listing.too_large" in await failure(lambda _: index("abc", "def"))
    assert "listing.too_large" in await failure(lambda _: properties("/d/abc", "/d/def"))


async def test_refused_webdav_folder_is_not_empty() -> None:
    refused = b"<href>/d/s/</href><propstat><status>HTTP/1.1 403 Forbidden</status></propstat>"
    page = Response(207, body=b"<multistatus><response>%b</response></multistatus>" % refused)
    script = site({"/d/": properties("/d/a", "/d/s/"), "/d/s/": page})
    assert await partly_listed(script) == (["a"], SkippedEntry("s", "listing.malformed", True))


async def test_quote_in_an_unquoted_link_is_part_of_the_name() -> None:
    page = index(extra="<a href=it's>x</a><a href=a='b>x</a><a href = 'c>d'>x</a>")
    assert list(await listed(site({"/d/": page}))) == ["a='b", "c>d", "it's"]


async def test_busy_webdav_server_is_not_listed_by_its_index_page() -> None:
    responses = {"PROPFIND": Response(503), "OPTIONS": Response(200, {"DAV": "1"})}
    assert "failure.overloaded" in await failure(lambda request: responses.get(request.method, index("a")))
    responses["OPTIONS"] = Response(503)
    assert list(await listed(lambda request: responses.get(request.method, index("a")))) == ["a"]


async def test_next_page_on_another_server_is_refused() -> None:
    _, skipped = await partly_listed(site({"/d/": index("a", extra='<a rel=next href="//other.test/d/">')}))
    assert skipped.is_blocking and "listing.redirected" in skipped.reason


async def test_link_to_one_page_lists_the_whole_folder() -> None:
    script = site({"/d/?key=1": index("a", "b"), "/d/": index("b")})
    assert list(await listed(script, rest="?limit=1&key=1&offset=1")) == ["a", "b"]


async def test_login_page_is_no_folder_and_gives_no_size() -> None:
    login = {"/login/": Response(200, HTML | {"ETag": '"1"'}, b'<a href="terms.pdf">')}
    assert "listing.redirected" in await failure(site(login | {"/d/": redirect("/login/")}))
    assert (await listed(site(login | {"/d/": index("a"), "/d/a": redirect("/login/")})))["a"].size is None
    assert (await listed(site({"/d/": index("a"), "/d/a": login["/login/"]})))["a"].size is None


async def test_changed_names_are_marked() -> None:
    found = await listed(site({"/d/": index("a_", "b%5C", "c%09/"), "/d/c%09/": index("d")}))
    assert {path: entry.is_renamed for path, entry in found.items()} == {"a_": False, "b_": True, "c_/d": True}


async def test_empty_object_may_stand_for_a_folder() -> None:
    pages = iter([bucket("d/a", "d/a.txt", token="t"), bucket("d/a/b")])
    found = await listed(lambda _: Response(body=bytes(next(pages).body).replace(b"<Size>1", b"<Size>0")), "s3")
    assert list(found) == ["a.txt", "a/b"]


@pytest.mark.parametrize("listing", [bucket(), Response(403)])
async def test_s3_link_may_name_one_object(listing: Response) -> None:
    found = await listed(site({"/": listing, "/d/a%20b.csv": Response(body=b"12")}), "s3", rest="a%20b.csv/")
    assert [(entry.path, entry.size) for entry in found.values()] == [("a b.csv", 2)]


async def test_busy_server_is_asked_again() -> None:
    responses = iter([Response(429), Response(503), bucket("d/a")])
    assert list(await listed(lambda _: next(responses), "s3")) == ["a"]


async def test_refusals_within_one_window_slow_a_listing_down_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_requests, "MAX_GAP_S", 60.0)
    pace = page_requests._Backoff()
    for _ in range(3):
        pace.slow_down(await pace.wait(), wait_s=0)
    assert pace._gap_s == page_requests.MIN_GAP_S


async def test_only_selected_files_are_asked_for_their_size() -> None:
    pages = {"/d/": index("a", "b", "gone"), "/d/a": Response(body=b"12")}
    asked = []

    def script(request: Request) -> Response:
        asked.append(request.path)
        return pages.get(request.path, Response(404))

    assert [entry.size for entry in (await listed(script, exclude=("b",))).values()] == [2, None]
    assert "/d/b" not in asked


async def test_bucket_in_the_host_is_read_page_by_page() -> None:
    pages = {"": bucket("d/", "d/a+b%2B", token="t+/="), "t+/=": bucket("d/c", token=""), "d/c": bucket("d/e/f")}

    def script(request: Request) -> Response:
        if (request.path, request.query.get("prefix")) != ("/", "d/"):
            return Response(404)
        return pages[request.query.get("continuation-token") or request.query.get("marker", "")]

    assert list(await listed(script, detect=True)) == ["a b+", "c", "e/f"]


@pytest.mark.medium
async def test_endless_listings_end(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = count()
    monkeypatch.setattr(walk, "SPARE_PAGES", 20)
    assert "listing.endless" in await failure(lambda _: bucket("d/a", token="same"), "s3")
    assert "listing.endless" in await failure(lambda _: bucket(token=str(next(numbers))), "s3")
    assert "listing.endless" in await failure(lambda _: index("a", f"?page={next(numbers)}"))
    assert "listing.loop" in await failure(lambda _: index("a/", "b/"))
    assert "listing.long_path" in await failure(lambda _: index(f"{next(numbers)}/"))
    monkeypatch.setattr(folder_tree, "MAX_FOLDERS", 20)
    assert "listing.too_large" in await failure(lambda _: index(f"{next(numbers)}/", "b/"))
    monkeypatch.setattr(walk, "MAX_ENTRIES", 2)
    assert "listing.too_many" in await failure(lambda _: index("a", "b", "c"))
    monkeypatch.setattr(page_budget, "BUDGET_BYTES", 10_000)
    bomb = Response(200, HTML | {"Content-Encoding": "gzip"}, gzip.compress(b" " * 20_000))
    assert "listing.too_large" in await failure(lambda _: bomb)
    monkeypatch.setattr(lister, "LISTING_TIMEOUT_S", 0.05)
    assert "listing.slow" in await failure(lambda _: Response(429, {"Retry-After": "60"}))


@pytest.mark.parametrize(
    "page",
    [
        properties("/d/&a;", prolog='<!DOCTYPE x [<!ENTITY a "b">]>'),
        properties("<a>" * 100 + "</a>" * 100),
        Response(207, body=properties("/d/a", "/d/b").body[:-5]),
    ],
)
async def test_invalid_xml_is_refused(page: Response) -> None:
    assert "listing.malformed" in await failure(lambda _: page, "webdav")


@pytest.mark.parametrize(
    "page", [Response(body=b"file"), Response(405), Response(200, HTML | {"Content-Disposition": "attachment"})]
)
async def test_detection_does_not_get_a_file(page: Response) -> None:
    def script(request: Request) -> Response:
        assert request.method != "GET"
        return page

    with pytest.raises(NotAFolder):
        await listed(script, detect=True)


async def test_detection_reports_a_missing_login() -> None:
    with pytest.raises(ListingFailed, match="requires a login"):
        await listed(lambda _: Response(401), detect=True)


async def test_web_page_is_a_folder_only_on_request() -> None:
    script = site({"/d/": Response(200, HTML, b'<title>Downloads</title><a href="a.zip">')})
    with pytest.raises(NotAFolder):
        await listed(script, detect=True)
    assert list(await listed(script)) == ["a.zip"]
    assert "listing.empty" in await failure(site({"/d/": Response(200, HTML, b"<script></script>")}))


def test_links_that_may_work_only_once_are_not_examined() -> None:
    folders = ["http://a", "https://a/b/", "https://a/b/?C=M;O=D", "ftp://a/b/", "s3://bucket"]
    files = ["https://a/b", "https://a/get/?id=1", "https://a/0123456789abcdef01/", "magnet:?tr=http://a/"]
    assert list(filter(folder_links.may_be_folder, folders + files)) == folders


def test_s3_link_leads_to_amazon() -> None:
    assert folder_links.resolve("s3://data/a b#%", "") == ("https://data.s3.amazonaws.com/a%20b%23%25/", "s3")
    assert folder_links.resolve("s3://my.data", "") == ("https://s3.amazonaws.com/my.data/", "s3")
    with pytest.raises(InvalidInput):
        folder_links.resolve("s3://key:secret@data/", "")
