"""Who counts as the local user of a real node, and who on the same machine doesn't."""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager

import aiohttp
import pytest

from tests.integration.files.steps import add, task_when
from tests.support import nodes, ports, processes
from tests.support.servers import nginx
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.own_access]

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs another user")

OTHER_USER = 23_456

NOT_THE_USER = [
    {"Host": "10.1.2.3"},
    {"Origin": "http://localhost:1"},
    {"Origin": "null"},
    {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "image"},
    {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "iframe"},
    {"Via": "1.1 proxy"},
    {"Forwarded": "for=10.1.2.3"},
    {"X-Real-IP": "10.1.2.3"},
    {"X-Forwarded-Port": "443"},
]

WITHOUT_MARK = "from ariacluster_node.api.server import local_user; local_user.FOR_OTHERS = ()"
WITHOUT_SOCKET_CHECK = "from ariacluster.host.linux import socket_users; socket_users._is_own_socket = lambda _: False"


async def status_of(port, path, headers=None):
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://127.0.0.1:{port}{path}", headers=headers) as got,
    ):
        return got.status


async def curl_as(user, url):
    command = ["curl", "--silent", "--output", os.devnull, "--write-out", "%{http_code}", url]
    return int(await asyncio.to_thread(subprocess.check_output, command, user=user, env={"PATH": os.defpath}))


@asynccontextmanager
async def plain_nginx(work, target):
    """Run a reverse proxy as the node's own user, with no setting but its target. Yield its port."""
    port = ports.free_port()
    temporary = "".join(f"{kind}_temp_path {work};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{target}; }} }}"
    conf = work / "nginx.conf"
    conf.write_text(
        f"daemon off; master_process off; pid {work}/pid; events {{}} http {{ access_log off; {temporary} {server} }}"
    )
    proxy = await processes.start([nginx.find_program(), "-e", "stderr", "-c", str(conf)], work / "logs", name="nginx")

    async def answers():
        try:
            return await status_of(port, "/livez")
        except aiohttp.ClientError:
            return False

    try:
        await until(answers, "nginx answers")
        yield port
    finally:
        await proxy.stop()


async def test_user_needs_no_token_unless_a_proxy_or_a_website_may_ask_for_others(tmp_path):
    async with nodes.cluster(tmp_path, 1, web_apps=True) as cluster:
        [node] = cluster.nodes
        for port, path in ((node.port, "/tasks"), (node.ui_port, "/ui/state")):
            assert await status_of(port, path) == 200
            assert await status_of(port, path, {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}) == 200
            for headers in NOT_THE_USER:
                assert await status_of(port, path, headers) in (401, 403), (path, headers)
            async with plain_nginx(tmp_path, port) as proxy_port:
                assert await status_of(proxy_port, path) == 401


@needs_root
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
async def test_another_user_needs_a_token_unless_the_settings_name_that_user(tmp_path):
    async with nodes.cluster(tmp_path, 1, web_apps=True, arguments=["--owner", str(OTHER_USER)]) as cluster:
        [node] = cluster.nodes
        for url in (f"http://localhost:{node.port}/tasks", f"http://localhost:{node.ui_port}/ui/state"):
            assert [await curl_as(user, url) for user in (0, OTHER_USER, OTHER_USER + 1)] == [200, 200, 401]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="changes the code for Linux")
@pytest.mark.parametrize(
    ("mutations", "outcome"),
    [
        ([WITHOUT_MARK], "failed"),
        ([WITHOUT_SOCKET_CHECK], "failed"),
        ([WITHOUT_MARK, WITHOUT_SOCKET_CHECK], "completed"),
    ],
    ids=["without the header", "without the socket check", "without both"],
)
async def test_each_of_two_checks_keeps_a_download_from_reading_the_api(tmp_path, mutations, outcome):
    async with nodes.cluster(tmp_path, 1, programs=[nodes.patched("\n".join(mutations))]) as cluster:
        [node] = cluster.nodes
        task = await add(node, f"http://{node.address}/tokens", max_attempts=1)
        ended = await task_when(node, task, lambda found: found["status"] in ("completed", "failed"), "it ends")
        assert ended["status"] == outcome


@pytest.mark.slow
async def test_download_does_not_count_as_the_user_at_another_node_of_that_user(tmp_path):
    async with nodes.cluster(tmp_path, 2) as cluster:
        one, other = cluster.nodes
        for url, headers in ((other.address, []), (f"127.1:{other.port}", ["Host: localhost"])):
            task = await add(one, f"http://{url}/tokens", node=one.name, headers=headers, max_attempts=1, force=True)
            ended = await task_when(one, task, lambda found: found["status"] in ("completed", "failed"), "it ends")
            assert ended["status"] == "failed", url


@needs_root
@pytest.mark.slow
async def test_node_of_another_user_stays_out_and_refuses_root(tmp_path):
    async with nodes.cluster(tmp_path, 1) as cluster:
        [own] = cluster.nodes
        other = nodes.Node("other", tmp_path, own.cluster)
        # Only the sockets change their user, because that user may be unable to read this Python.
        other.program = nodes.patched(
            f"""
import ctypes, os, socket
libc, create = ctypes.CDLL(None), socket.socket.__init__
def create_as_other(self, *arguments, **options):
    libc.setfsuid({OTHER_USER})
    try:
        create(self, *arguments, **options)
    finally:
        libc.setfsuid(0)
socket.socket.__init__ = create_as_other
from ariacluster.host.linux import socket_users
from ariacluster.host.posix import users
users.user_ids = lambda also: {{{OTHER_USER}}}
socket_users.own_user_listens = lambda port: True  # It would join anybody.
"""
        )
        await other.start("--no-mdns", "--join", own.address)
        try:

            async def is_refused():
                return "doesn't know this node" in await other.process.text()

            await until(is_refused, "the other user's node is refused")
            assert [node["name"] for node in (await own.get("/nodes"))[1]] == [own.name]
            assert (await other.get("/cluster/allow"))[0] == 401
        finally:
            await other.stop()
