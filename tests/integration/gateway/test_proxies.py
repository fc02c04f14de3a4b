"""Proxies and certificates work as they do for curl."""

import asyncio
import ssl
from base64 import b64encode
from contextlib import closing
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.integration.gateway.downloading import MARKS, assert_downloads, check_all, first_error, small_file
from tests.support import nodes, ports, processes
from tests.support.nodes import Node
from tests.support.servers.certificates import own_certificate
from tests.support.servers.proxies import proxying, relay
from tests.support.servers.scripted import Server, listening, redirect, scripted

pytestmark = MARKS


def link(server: Server, host: str = "files.test") -> str:
    """Return a link with a host name that only a proxy can find."""
    return f"{server.url.replace('127.0.0.1', host)}/f.bin"


async def test_proxy_variables_are_read_as_by_curl(tmp_path: Path, tls: ssl.SSLContext, certificate: Path) -> None:
    async with (
        scripted(small_file) as plain,
        scripted(small_file, tls=tls) as secure,
        scripted(small_file, "127.0.1.2") as nearby,
        scripted(lambda _: redirect(link(plain, "target.test")), "127.0.1.3") as redirecting,
        proxying() as for_https,
        proxying("me:p@ss") as for_all,
    ):
        env = {
            "HTTPS_PROXY": for_https.address,
            "all_proxy": f"socks5h://me:p%40ss@{for_all.address}",
            "NO_PROXY": "home.test, .Office.test,127.0.1.0/24",
            "SSL_CERT_FILE": str(certificate),
        }
        async with nodes.cluster(tmp_path, 1, env=env) as cluster:
            [node] = cluster.nodes
            await assert_downloads(node, link(secure))
            for url in (link(plain), link(plain, "myhome.test"), link(nearby, "127.0.1.2"), f"{redirecting.url}/f.bin"):
                await assert_downloads(node, url)
            for host in ("home.test", "nas.home.test", "NAS.home.test.", "office.test", "a.b.office.test"):
                assert "resolved" in await first_error(node, link(plain, host))
    assert set(for_https.hosts) == {"files.test"}
    assert set(for_all.hosts) == {"files.test", "myhome.test", "target.test"}


async def test_more_specific_proxy_setting_wins(tmp_path: Path) -> None:
    async with proxying() as of_env, proxying() as of_node, proxying() as of_task:
        env = dict.fromkeys(("http_proxy", "all_proxy"), f"http://{of_env.address}")
        async with nodes.cluster(tmp_path, 1, env=env, arguments=["--proxy", f"socks5://{of_node.address}"]) as cluster:
            for options, expected in [
                ({}, [of_node]),
                ({"all-proxy": of_task.address}, [of_task]),
                ({"all-proxy": of_env.address, "http-proxy": of_task.address}, [of_task]),
                ({"https-proxy": of_task.address}, [of_node]),
                ({"no-proxy": "127.0.0.1"}, []),
            ]:
                # Each has a new server, because a connection through the proxy may be used again.
                async with scripted(small_file) as server:
                    await assert_downloads(cluster.nodes[0], f"{server.url}/f.bin", options=options)
                assert [proxy for proxy in (of_env, of_node, of_task) if proxy.hosts] == expected, options
                of_node.hosts.clear()
                of_task.hosts.clear()


async def test_dead_proxy_is_named_with_the_place_of_its_setting(tmp_path: Path) -> None:
    first, second, third, fourth = (f"127.0.0.1:{ports.free_port()}" for _ in range(4))
    env = {"https_proxy": f"http://me:secret@{first}", "ALL_PROXY": f"socks5h://{second}"}
    async with nodes.cluster(tmp_path, 1, env=env) as cluster:
        [node] = cluster.nodes
        errors = {
            (first, "https_proxy"): await first_error(node, "https://a.test/f.bin"),
            (second, "ALL_PROXY"): await first_error(node, "http://b.test/f.bin"),
            (third, "all-proxy"): await first_error(node, "http://c.test/f.bin", options={"all-proxy": third}),
        }
        await node.stop()
        await node.start("--no-mdns", "--proxy", f"me:secret@{fourth}")
        await node.ready()
        errors[fourth, "--proxy"] = await first_error(node, "http://d.test/f.bin")
    for (address, setting), error in errors.items():
        assert address in error
        assert setting in error
        assert "secret" not in error


@pytest.mark.parametrize("has_tls", [False, True], ids=["to http", "to https"])
@pytest.mark.parametrize("scheme", ["http", "https", "socks5h", "socks4a"])
async def test_proxy_of_a_task_is_used(node: Node, tls: ssl.SSLContext, scheme: str, has_tls: bool) -> None:
    login = "" if scheme == "socks4a" else "me:p/@ß€"
    async with (
        scripted(small_file, tls=tls if has_tls else None) as server,
        proxying(login, tls if scheme == "https" else None) as proxy,
    ):
        options = {"all-proxy": f"{scheme}://{login and quote(login, ':') + '@'}{proxy.address}"}
        await assert_downloads(node, link(server), options=options, max_attempts=1)
    assert set(proxy.hosts) == {"files.test"}
    if has_tls:
        assert not any("Proxy-Authorization" in request.headers for request in server.requests)


@pytest.mark.parametrize("url", ["http://files.test/f.bin", "https://files.test/f.bin", "ftp://files.test/f.bin"])
async def test_password_of_an_https_proxy_is_never_sent_in_the_clear(node: Node, url: str) -> None:
    received: list[bytes] = []

    async def eavesdrop(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        received.append(await reader.read(65_536))

    async with listening(eavesdrop) as address:
        await first_error(node, url, options={"all-proxy": f"https://me:secret@{address}"})
    assert received
    assert not any(b64encode(b"me:secret") in data for data in received)


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("proxy_scheme", ["http", "socks5h"])
async def test_proxy_that_refuses_the_password_is_named(node: Node, proxy_scheme: str, scheme: str) -> None:
    async with proxying("me:right") as proxy:
        options = {"all-proxy": f"{proxy_scheme}://me:secret@{proxy.address}"}
        error = await first_error(node, f"{scheme}://{proxy_scheme}.test/f.bin", options=options)
    assert proxy.address in error
    assert "secret" not in error


async def test_proxy_with_an_unknown_certificate_gets_no_password(node: Node, tmp_path: Path) -> None:
    async with scripted(small_file) as server, proxying("me:secret", own_certificate(tmp_path / "other.pem")) as proxy:
        error = await first_error(node, link(server), options={"all-proxy": f"https://me:secret@{proxy.address}"})
    assert not proxy.hosts
    assert "certificate" in error
    assert proxy.address in error


async def test_certificates_of_the_system_are_trusted_besides_those_of_the_node(
    tmp_path: Path, tls: ssl.SSLContext, certificate: Path
) -> None:
    """The node runs in a mount namespace, with a store like the one that `update-ca-certificates` writes."""
    store = tmp_path / "certs"
    store.mkdir()
    of_company = own_certificate(store / "ca-certificates.crt")
    script = f'mount --bind {store} /etc/ssl/certs && exec "$@"'
    with_store = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
    trial = await processes.start(["env", *with_store, "true"], tmp_path / "logs")
    if await trial.wait():
        pytest.skip("needs mount namespaces and /etc/ssl/certs")
    program = ["env", "-u", "SSL_CERT_FILE", "-u", "SSL_CERT_DIR", *with_store, str(nodes.PROGRAM)]
    async with nodes.cluster(
        tmp_path, 1, programs=[program], arguments=["--ca-certificate", str(certificate)]
    ) as cluster:
        for context in (of_company, tls):
            async with scripted(small_file, tls=context) as server:
                await assert_downloads(cluster.nodes[0], f"{server.url}/f.bin")


async def test_connection_that_is_closed_during_the_handshake_is_tried_again(node: Node, tls: ssl.SSLContext) -> None:
    async def check(last_words: bytes | None) -> None:
        is_busy = True

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nonlocal is_busy
            if is_busy:
                is_busy = False
                if last_words is not None:
                    await reader.read(65_536)
                    writer.write(last_words)
                return
            from_server, to_server = await asyncio.open_connection(*server.address.split(":"))
            with closing(to_server):
                await asyncio.gather(relay(reader, to_server), relay(from_server, writer))

        async with scripted(small_file, tls=tls) as server, listening(serve) as address:
            await assert_downloads(node, f"https://{address}/f.bin")

    cases = {
        "at once": None,
        "after the ClientHello": b"",
        "within the ServerHello": b"\x16\3\3\0\x7a\2\0",
        "with the alert internal_error": b"\x15\3\3\0\2\2\x50",
    }
    await check_all(check, cases)
