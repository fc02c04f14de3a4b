"""Folders of real FTP and SFTP servers."""

import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import pytest_asyncio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support import nodes
from tests.support.servers import ftp, sftp
from tests.support.servers.proxies import proxying

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

NAMES = (" a  b+c%20#?;type=a", "-l [x]*/.hidden", "日本/é\"'.torrent", "Jan  1  2020 x -> y", "caf\udce9")
FILES = {name: os.fsencode(name) for name in NAMES} | {"empty": b""}
SERVERS = ("mlsd", "list", "sftp")

WITH_SMALLER_FOLDERS = "from ariacluster_node.sources import folder_tree; folder_tree.MAX_FOLDER_CHARS //= 32"
"""An endless folder would take several seconds of CPU time to reach the real limit."""


class Servers(NamedTuple):
    cluster: nodes.Cluster
    served: Path
    links: dict[str, str]
    host_key: str

    async def preview(self, url: str, **fields: Any) -> dict[str, Any]:
        return dict((await self.cluster.nodes[0].post("/groups/preview", {"url": url, "defaults": fields}))[1])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def servers(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Servers]:
    work, served, home = map(tmp_path_factory.mktemp, ("work", "served", "home"))
    for name, data in FILES.items():
        (served / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (served / "tree" / name).write_bytes(data)
    for folder in (served / "loop", served / "endless", served / "closed", home / ".ssh"):
        folder.mkdir()
    links = {"tree/to folder": "-l [x]*", "tree/to file": NAMES[0], "tree/broken": "nothing", "loop/again": "."}
    for name, target in links.items():
        (served / name).symlink_to(target)
    key = Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    (home / ".ssh/id_ed25519").write_bytes(key)
    (home / ".ssh/config").write_text("PasswordAuthentication no\n")
    async with (
        ftp.origin(served, work) as modern,
        ftp.origin(served, tmp_path_factory.mktemp("old"), unknown_commands=("MLSD", "PASV")) as old,
        sftp.origin(served, work) as secure,
        nodes.cluster(
            work, 1, slots=16, programs=[nodes.patched(WITH_SMALLER_FOLDERS)], env={"HOME": str(home)}
        ) as cluster,
    ):
        links = {
            "mlsd": f"ftp://{ftp.LOGIN}@127.0.0.1:{modern.port}",
            "list": f"ftp://127.0.0.1:{old.port}",
            "sftp": f"sftp://{ftp.LOGIN}@127.0.0.1:{secure.port}",
        }
        yield Servers(cluster, served, links, secure.host_key)


@pytest.mark.parametrize("kind", SERVERS)
async def test_result_equals_the_source_and_sync_sees_a_change(servers: Servers, kind: str) -> None:
    [node] = servers.cluster.nodes
    defaults = {"dir": kind, "options": {"ssh-host-key-md": servers.host_key}}
    request = {"url": f"{servers.links[kind]}/tree", "defaults": defaults}
    status, added = await node.post("/groups", request)
    assert status == 200, added
    [group] = await servers.cluster.finished([added["task"]["id"]])
    assert group["status"] == "completed", await node.process.text()
    folder = node.downloads / kind / "tree"
    expected = FILES | {"to file": FILES[NAMES[0]], "to folder/.hidden": FILES[NAMES[1]]}
    expected["café"] = expected.pop("caf\udce9")
    assert {str(one.relative_to(folder)): one.read_bytes() for one in folder.rglob("*") if one.is_file()} == expected
    assert "right" not in str(added)

    os.utime(servers.served / "tree/empty", (0, 10**9 + SERVERS.index(kind)))
    _, synced = await node.post(f"/groups/{group['id']}/sync", {})
    assert (synced["changes"]["changed"]["paths"], synced["changes"]["new"]["paths"]) == (["empty"], [])


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.parametrize("scheme", ["http", "socks5h"])
async def test_listing_uses_the_proxy(servers: Servers, kind: str, scheme: str) -> None:
    link = servers.links[kind].replace("127.0.0.1", "files.invalid")
    async with proxying() as proxy:
        preview = await servers.preview(f"{link}/tree/", options={"all-proxy": f"{scheme}://{proxy.address}"})
    assert preview.get("file_count") == len(FILES) + 2, preview
    assert set(proxy.hosts) == {"files.invalid"}


@pytest.mark.parametrize("kind", SERVERS)
async def test_file_missing_folder_and_loop_are_refused(servers: Servers, kind: str) -> None:
    for path, words in {"tree/empty": "single download", "missing/": "No such file", "loop/": "is a loop"}.items():
        assert words in (await servers.preview(f"{servers.links[kind]}/{path}"))["detail"]


@pytest.mark.parametrize("kind", ["mlsd", "sftp"])
async def test_login_comes_from_the_request_and_never_from_the_node(servers: Servers, kind: str) -> None:
    link = servers.links[kind].replace(f"{ftp.LOGIN}@", "") + "/tree/to%20folder/"
    assert (await servers.preview(link, options={"ftp-user": "ada", "ftp-passwd": "right"}))["file_count"]
    refusal = await servers.preview(link, options={"ftp-user": "ada", "ftp-passwd": "wrong"})
    assert "refused the login" in refusal["detail"]


async def test_other_host_key_is_refused(servers: Servers) -> None:
    refusal = await servers.preview(f"{servers.links['sftp']}/", options={"ssh-host-key-md": "md5=" + "0" * 32})
    assert "doesn't match" in refusal["detail"]


async def test_sftp_folder_that_cannot_be_entered_is_not_empty(servers: Servers) -> None:
    assert "Permission denied" in (await servers.preview(f"{servers.links['sftp']}/closed/"))["detail"]


async def test_endless_sftp_folder_is_refused(servers: Servers) -> None:
    assert "never ends" in (await servers.preview(f"{servers.links['sftp']}/endless/"))["detail"]
