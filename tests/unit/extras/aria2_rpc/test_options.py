"""Options in aria2's RPC: what is stored, shown, sent back and refused."""

from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.state.snapshot import take
from tests.support.fakes.site import FakeSite
from tests.unit.extras.aria2_rpc.test_methods import URL, RpcClient, served

PROXY = {"all-proxy": "http://proxy:1", "all-proxy-user": "ada", "all-proxy-passwd": "s3cret"}
THIEF = {"all-proxy": "http://thief:1"}


class Client(RpcClient):
    def __init__(self, rpc: RpcClient, site: FakeSite) -> None:
        super().__init__(rpc.session, rpc.url)
        self.node = site.nodes["m"]

    def spec(self, gid: str) -> TaskSpec:
        return self.node.submissions.request_of(self.node.task(gid))

    async def add(self, options: dict[str, Any], url: str = URL) -> TaskSpec:
        return self.spec(await self.call("addUri", [url], options))

    async def set(self, options: dict[str, Any]) -> None:
        assert await self.call("changeGlobalOption", options) == "OK"

    async def copy_of(self, gid: str) -> tuple[list[str], dict[str, str]]:
        [file] = await self.call("getFiles", gid)
        return [one["uri"] for one in file["uris"]], await self.call("getOption", gid)


@pytest.fixture
async def rpc() -> AsyncIterator[Client]:
    site = await FakeSite.with_nodes("m")
    async with served(site) as client:
        yield Client(client, site)


@pytest.mark.parametrize(
    "options",
    [{}, {"seed-ratio": "1.0"}, {"max-tries": "1", "split": "2"}, PROXY, {"header": ["A: 1", "A: 2", "DNT: 1"]},
     {"referer": "http://origin/?token=1"}],
)  # fmt: skip
async def test_retry_gives_the_same_task(rpc: Client, options: dict[str, Any]) -> None:
    gid = await rpc.call("addUri", [URL], options)
    first = rpc.spec(gid)
    await rpc.set({"user-agent": "later"})
    urls, shown = await rpc.copy_of(gid)
    assert await rpc.call("changeOption", gid, shown) == "OK"
    for again in (rpc.spec(await rpc.call("addUri", urls, shown)), rpc.spec(gid)):
        assert (again.options, again.headers) == (first.options, first.headers)


@pytest.mark.parametrize(
    ("name", "value"), [("peer-id-prefix", "-qB4650-"), ("listen-port", "51820"), ("disable-ipv6", "true")]
)
async def test_global_option_for_the_network_is_refused_unless_it_is_unchanged(
    rpc: Client, name: str, value: str
) -> None:
    shown = await rpc.call("getGlobalOption")
    for others in ({"split": "2"}, shown | {"split": "2"}):
        assert f"'--{name}' has no effect" in await rpc.call("changeGlobalOption", others | {name: value})
        assert await rpc.call("getGlobalOption") == shown
    await rpc.set({name: shown.get(name, "")})
    await rpc.set(shown | {"split": "2"})


async def test_retry_tells_downloads_apart_that_look_the_same(rpc: Client) -> None:
    gids = [await rpc.call("addUri", [f"{URL}?token={n}", f"{URL}?token={n}b"]) for n in "12"]
    gids += [await rpc.call("addUri", [URL], {"header": f"Cookie: {n}"}) for n in "12"]
    for gid in gids:
        again = rpc.spec(await rpc.call("addUri", *await rpc.copy_of(gid)))
        assert (again.urls, again.headers) == (rpc.spec(gid).urls, rpc.spec(gid).headers)


async def test_placeholder_is_useless_elsewhere(rpc: Client) -> None:
    gid = await rpc.call("addUri", [URL], {"header": "Cookie: a"})
    urls, shown = await rpc.copy_of(gid)
    assert "hidden part" in await rpc.call("addUri", [*urls, "http://thief/"], shown)
    assert "hidden part" in await rpc.call("addUri", [f"http://thief/?token=***{gid}"])
    more = {"header": f"{shown['header']}B: c"}
    assert "could read" in await rpc.call("changeOption", gid, more | THIEF)
    assert await rpc.call("changeOption", gid, more) == "OK"
    assert rpc.spec(gid).headers == ("Cookie: a", "B: c")
    await rpc.call("remove", gid)
    assert "was removed" in await rpc.call("addUri", urls, shown)


async def test_global_options_apply_to_later_downloads_until_cleared(rpc: Client) -> None:
    before = await rpc.call("addUri", [URL])
    options = PROXY | {"seed-ratio": "1.0", "bt-tracker": ",".join(f"udp://t{n}.example/announce" for n in range(300))}
    await rpc.set(options | {"header": "A: s3cret"})
    spec = await rpc.add({"header": ["B: 2"]})
    assert (spec.options, spec.headers) == (options, ("A: s3cret", "B: 2"))
    assert "all-proxy" not in await rpc.call("getOption", before)
    assert (await rpc.add({"header": "Cookie: " + "x" * 12_000})).options["bt-tracker"].endswith("/announce")
    assert "all-proxy" not in (await rpc.add({"all-proxy": ""})).options
    await rpc.set(dict.fromkeys([*options, "header"], ""))
    assert rpc.node.replica.state.settings.rpc_options == {}


async def test_global_secrets_are_hidden_and_survive_a_copy_and_a_merge(rpc: Client) -> None:
    await rpc.set(PROXY | {"header": "DNT: 1\nA: s3cret", "ftp-proxy": "http://ada:s3cret@proxy:2"})
    settings, shown = rpc.node.replica.state.settings, await rpc.call("getGlobalOption")
    assert b"s3cret" not in msgspec.json.encode((settings, shown))
    await rpc.set(shown)
    assert rpc.node.replica.state.settings == settings
    plain, copied = await rpc.add({}), await rpc.add(shown)
    assert (copied.options, copied.headers) == (plain.options, plain.headers)
    merged = rpc.node.credentials.reencrypt(take(rpc.node.replica.state), rpc.node._key() or b"", b"new")
    there = CredentialStore(lambda: b"new").decrypt(TaskSpec(urls=(), options=merged.settings.rpc_options))
    assert there.options == rpc.node.services.cluster_settings.rpc_options()


async def test_another_proxy_gets_no_global_secrets(rpc: Client) -> None:
    for name in reversed(PROXY):
        await rpc.set({name: PROXY[name]})
    assert (await rpc.add({})).options == PROXY
    assert (await rpc.add(THIEF)).options == THIEF
    await rpc.set(await rpc.call("getGlobalOption") | THIEF)
    assert "all-proxy-passwd" not in (await rpc.add({})).options
    await rpc.set({"header": "Cookie: a"})
    assert "could read" in await rpc.call("changeGlobalOption", PROXY)
    assert "could read" in await rpc.call("addUri", [URL], PROXY | {"header": "B: c"})


@pytest.mark.parametrize(
    "wrong", [{"interface": "tun0"}, {"split": "0"}, {"dir": "/etc"}, {"out": "a"}, {"header": "A: " + "x" * 14_000}]
)
async def test_global_change_is_all_or_nothing(rpc: Client, wrong: dict[str, str]) -> None:
    before = await rpc.call("getGlobalOption")
    assert await rpc.call("changeGlobalOption", {"max-concurrent-downloads": "1", "timeout": "3"} | wrong) != "OK"
    assert await rpc.call("getGlobalOption") == before


async def test_values_are_cleaned_up(rpc: Client) -> None:
    spec = await rpc.add(
        {"header": [":authority: a", "A : b\r\nC:d\0", "(x): y"], "referer": "http://a/\n", "remote-time": True, "split": 5,
         "bt-tracker": "udp://a\n\nudp://b, ", "out": None, "check-certificate": "false", "hash-check-only": False}
    )  # fmt: skip
    assert spec.headers == ("A: b", "C: d")
    assert spec.options == {
        "referer": "http://a/",
        "remote-time": "true",
        "split": "5",
        "bt-tracker": "udp://a,udp://b",
    }
    assert "no file to check" in await rpc.call("addUri", [URL], {"hash-check-only": True})


async def test_edge_values_are_answered_as_by_aria2(rpc: Client) -> None:
    await rpc.set({"pause": "false"})
    assert await rpc.call("addUri", [URL], {"gid": "0" * 16}) == "No URI to download."
    checksum = f"md5={'0' * 32}"
    assert (await rpc.add({"follow-torrent": "false", "checksum": checksum}, f"{URL}.torrent")).checksum == checksum
