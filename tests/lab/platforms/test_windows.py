"""A Windows node under Wine is a full member of a cluster of Linux nodes."""

import random
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from playwright.async_api import expect

from ariacluster.protocol import routes
from tests.lab import available
from tests.lab.downloads import all_completed, downloading, on, submit
from tests.lab.host import Host, LanOrigin
from tests.lab.lab import Lab
from tests.lab.networks.equipment import enable_firewall
from tests.lab.networks.steps import all_online, has_file, node_shows, start, work_together
from tests.lab.networks.test_firewalls import deliver_folder, read_through
from tests.lab.platforms import short_log
from tests.lab.platforms.forwarding import port_of, servers_on
from tests.lab.platforms.laptops import check_home_and_cafe
from tests.lab.platforms.windows import Windows
from tests.lab.test_handoff import others
from tests.lab.test_lock import logs
from tests.support.browser import chromium, visiting
from tests.support.folders import files_in
from tests.support.hub_client import HubClient
from tests.support.servers.certificates import own_certificate
from tests.support.servers.hub import hub
from tests.support.servers.origin import serving
from tests.support.servers.torrent import swarm
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.needs_sources, pytest.mark.timeout(500), available.needed]

START_S = 150
"""The first start under Wine compiles all modules, on a machine that runs other tests, too."""

BINARY = b"line\r\nline\n\x1a" * 30_000
"""Windows' text mode would change the line ends, and stop at the byte 0x1A."""

SIZE, RATE = 16_000_000, 1_000_000


@asynccontextmanager
async def home(*flags: str) -> AsyncIterator[tuple[Lab, LanOrigin, Host, Windows]]:
    """Run a Linux NAS and a Windows machine that finds it over mDNS. Both nodes get the flags."""
    async with Lab(hosts=2) as lab:
        nas, desktop = lab.hosts
        windows, origin = await Windows.install(desktop), await lab.origin()
        await start(lab, nas, *flags)
        await windows.start(*flags)
        await lab.alive(timeout=START_S)
        await all_online(lab, nas, desktop)
        yield lab, origin, nas, windows
        assert "Traceback" not in await desktop.log_text()


async def add_folder(lab: Lab, host: Host, url: str, **fields: Any) -> str:
    """Add a folder or a model, and return its id once it is completed."""
    task_id: str = (await host.post(routes.GROUPS, {"url": url, "defaults": fields}))["task"]["id"]
    await all_completed(lab, host, [task_id], timeout=90)
    return task_id


async def test_windows_node_joins_copies_both_ways_and_resumes_after_a_kill() -> None:
    async with home() as (lab, origin, nas, windows):
        desktop = windows.host
        await work_together(lab, origin, nas, desktop)

        files = {"Größe 日本.bin": BINARY, "sub/empty": b""}
        url = origin.put_folder("/pub/", files)
        added = await windows.cli("add", "-w", "-r", url, "--node", desktop.name, "--copies", "all")
        assert added.code == 0, added.output
        assert files_in(desktop.downloads / "pub") == files_in(nas.downloads / "pub") == files

        task_id = await submit(nas, origin, "large", size=SIZE, rate=RATE, node=desktop.name)
        await downloading(lab, nas, task_id, least=SIZE // 3)
        assert "aria2c.exe" in await windows.programs()
        await windows.kill_node()

        async def has_no_children() -> bool:
            return not {"aria2c.exe", "python.exe"} & set(await windows.programs())

        await until(has_no_children, "aria2c has ended")
        path = f"/bytes/{SIZE}/large"
        origin.throttle(path, None)
        origin.served[path] = 0
        await windows.start()
        await lab.alive(timeout=START_S)
        await has_file(lab, origin, desktop, "large", SIZE)
        assert origin.served[path] < SIZE, "the download has started again from zero"


@pytest.mark.slow
async def test_windows_node_joins_a_locked_cluster_installs_a_snapshot_votes_and_leads() -> None:
    async with Lab(hosts=3) as lab:
        nas, server, desktop = lab.hosts
        windows, origin = await Windows.install(desktop), await lab.origin()
        for host in (nas, server):
            await host.start(module=short_log.__name__)
            await all_online(lab, nas, host)
        await nas.lock()
        early = [await submit(nas, origin, f"early{number}", paused=True) for number in range(100)]

        invitation = shlex.split((await nas.cli("cluster", "invite")).output.splitlines()[-1])[2:]
        await windows.start("--join", *invitation, module=short_log.__name__)
        await lab.alive(timeout=START_S)
        await all_online(lab, *lab.hosts)
        await logs(lab, desktop, "log replaced by snapshot")
        await node_shows(lab, nas, desktop, role="voter")
        assert (await nas.call("GET", routes.TASKS, of=desktop))[0] == 401
        listed = await windows.cli("ls", "--limit", "200")
        assert listed.code == 0 and "early0" in listed.output, "the CLI proves that it is the owner"

        await nas.post(routes.CLUSTER_TRANSFER, {"node": desktop.name})
        await node_shows(lab, nas, desktop, role="leader")
        # Without the server, no command is committed unless Windows votes for it.
        await server.kill()
        for task_id in early:
            await nas.request("DELETE", f"/tasks/{task_id}")
        await logs(lab, desktop, "snapshot made")
        await work_together(lab, origin, nas, desktop)

        await server.start(module=short_log.__name__)
        await logs(lab, server, "snapshot restored")
        await windows.kill_node()
        await windows.start()
        await lab.alive(timeout=START_S)
        await all_online(lab, *lab.hosts)
        assert len(await desktop.get(routes.TASKS)) == 2
        assert "Traceback" not in await desktop.log_text()


@pytest.mark.slow
async def test_windows_node_downloads_over_https_and_bittorrent_and_serves_the_web_app(tmp_path: Path) -> None:
    certificate, album = tmp_path / "ca.pem", tmp_path / "Älbum"
    (album / "CD 1").mkdir(parents=True)
    (album / "CD 1" / "Lied 日本.flac").write_bytes(BINARY)
    (album / "cover.jpg").write_bytes(b"cover")
    async with (
        serving(own_certificate(certificate)) as trusted,
        serving(own_certificate(tmp_path / "other.pem")) as untrusted,
        swarm(album, tmp_path / "swarm") as seeded,
        home("--allow-local", "--ui") as (lab, _, nas, windows),
    ):
        desktop = windows.host
        await windows.kill_node()
        await windows.start("--allow-local", "--ui", "--ca-certificate", f"Z:{certificate}")
        await lab.alive(timeout=START_S)
        links = (trusted.url("/bytes/3000000/secure.bin"), seeded.url, untrusted.url("/bytes/1000/forged.bin"))
        seeder = f"127.0.0.1:{seeded.tracker.announces[0].port}"
        async with servers_on(desktop, seeder, *(urlsplit(link).netloc for link in links)):
            fields = {"node": desktop.name, "deliver_to": nas.name, "max_attempts": 1}
            secure, torrent, forged = [
                (await desktop.post(routes.TASKS, {"url": url, **fields}))["id"] for url in links
            ]
            await all_completed(lab, desktop, [secure, torrent], timeout=90)
            refused = await desktop.get(f"/tasks/{forged}")
            assert refused["status"] != "completed" and "certificate" in refused["reason"]
        assert (nas.downloads / "secure.bin").read_bytes() == trusted.body(links[0])
        assert files_in(nas.downloads / album.name) == files_in(album)

        async with (
            port_of(desktop, routes.DEFAULT_UI_PORT) as url,
            chromium() as browser,
            visiting(browser, url) as watched,
        ):
            # The forwarded connection belongs to no Windows user.
            link = urlsplit((await desktop.post(routes.LOGIN_LINKS))["url"])
            await watched.page.goto(f"{url}{link.path}#{link.fragment}")
            await watched.page.wait_for_selector("#app", state="attached")
            page = await watched.open("/downloads")
            await expect(page.locator(f"[data-task='{torrent}']")).to_contain_text(album.name)
            watched.clean()


@pytest.mark.slow
async def test_windows_node_fills_the_cache_of_hugging_face_and_is_a_mirror(tmp_path: Path) -> None:
    model = {"config.json": b"{}\n", "onnx/model.onnx": random.Random(1).randbytes(3_000_000), "é #.txt": BINARY}
    async with (
        hub("org/model", model) as upstream,
        home("--allow-local", "--hf-cache", "on") as (lab, _, nas, windows),
        servers_on(windows.host, upstream.site.address, upstream.cdn.address),
    ):
        desktop = windows.host
        await desktop.request("PATCH", routes.SETTINGS, {"hf_endpoint": upstream.site.url})
        await add_folder(lab, desktop, "hf://org/model", node=desktop.name, copies="all")

        load = "import huggingface_hub as hub; print(hub.snapshot_download('org/model', local_files_only=True))"
        loaded = await windows.python("-c", load)
        assert loaded.code == 0 and upstream.sha() in loaded.output, loaded.output
        assert files_in(desktop.facts.files / "hf/hub/models--org--model/snapshots" / upstream.sha()) == model

        token = await desktop.create_token()
        await nas.kill()
        upstream.sent.clear()
        async with port_of(desktop, routes.DEFAULT_PORT) as url:
            snapshot = await HubClient(tmp_path, url + routes.HUB_MIRROR, token).snapshot_download("org/model")
        assert files_in(snapshot) == model
        assert not upstream.sent


@pytest.mark.slow
async def test_names_that_windows_cannot_have_arrive_inside_the_download_folder() -> None:
    names = ["aux", "NUL.txt", "com1/x", "a:b", "c:d", "what?", "dot.", "space ", "README", "readme", "Sub/a", "sub/A"]
    files = {name: name.encode() for name in names}
    async with home() as (lab, origin, nas, windows):
        desktop = windows.host
        for source, target in ((nas, desktop), (desktop, nas)):
            folder = f"from-{source.name}"
            await add_folder(
                lab, nas, origin.put_folder(f"/{folder}/", files), node=source.name, deliver_to=target.name
            )
            assert sorted(files_in(target.downloads / folder).values()) == sorted(files.values())

        hostile = ["..\\..\\escaped", "D:\\escaped", "\\\\host1\\share\\escaped", "con", "file.txt:stream"]
        urls = [origin.url(f"/bytes/{100 + number}/x", disposition=name) for number, name in enumerate(hostile)]
        ids = [(await nas.post(routes.TASKS, {"url": url, "node": desktop.name}))["id"] for url in urls]
        await all_completed(lab, nas, ids, timeout=90)

        arrived = files_in(desktop.downloads)
        assert {origin.body(url) for url in urls} <= set(arrived.values())
        assert not [path for path in arrived if set(path) & set(":\\?")]
        assert not list(desktop.facts.files.glob("escaped*"))


@pytest.mark.slow
async def test_half_done_download_moves_to_and_from_windows_with_its_bytes() -> None:
    async with home() as (lab, origin, nas, windows):
        path = f"/bytes/{SIZE}/moved"
        task_id = await submit(nas, origin, "moved", size=SIZE, rate=RATE // 2, dir="a/b")
        for least in (SIZE // 4, SIZE // 2):
            source = on(lab, await downloading(lab, nas, task_id, least=least))
            [target] = others(lab, source)
            await nas.post(f"/tasks/{task_id}/move", {"node": target.name})
        # The rate stays low. At full speed, the source would fill its buffers before it stops, and drop those bytes.
        await all_completed(lab, nas, [task_id], timeout=90)
        assert (target.downloads / "a/b/moved").read_bytes() == origin.body(path)
        assert origin.served_to[path].keys() == {nas.address, windows.host.address}
        assert origin.served[path] < SIZE + SIZE // 4


@pytest.mark.slow
async def test_windows_laptop_knows_its_home_by_the_router() -> None:
    async with Lab(hosts=2) as lab:
        windows = await Windows.install(lab.hosts[1])
        await check_home_and_cafe(lab, lambda: windows.start("--machine", "laptop"))


@pytest.mark.slow
@available.networks_needed
@pytest.mark.parametrize("closed", ["windows", "linux"])
async def test_firewall_on_one_side_is_passed_by_calling_back(closed: str) -> None:
    async with Lab(hosts=2) as lab:
        nas, desktop = lab.hosts
        windows, origin = await Windows.install(desktop), await lab.origin()
        hidden, reachable = (desktop, nas) if closed == "windows" else (nas, desktop)
        await enable_firewall(hidden)
        await start(lab, nas)
        await windows.start()
        await lab.alive(timeout=START_S)
        await work_together(lab, origin, nas, desktop)
        await read_through(lab, origin, reachable, hidden)
        await deliver_folder(lab, origin, hidden, reachable)
        assert "Traceback" not in await desktop.log_text()
