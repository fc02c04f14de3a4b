"""Run the commands of the README and the docs as they are written: in terminals, on hosts with empty home folders."""

import asyncio
import base64
import contextlib
import hashlib
import re
import secrets
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from aiohttp import web

from tests.support.documentation.commands import ROOT, blocks_of, commands_of, missing_lines, outputs_of
from tests.support.locked import PASSWORD
from tests.support.servers.certificates import own_certificate
from tests.support.servers.torrent import Bencodable, bencode, make_torrent
from tests.support.waiting import until

from . import available
from .host import Host
from .lab import Lab
from .terminal import Terminal, open_terminal

pytestmark = [pytest.mark.integration, pytest.mark.timeout(400), available.needed]

SERVERS = ("www.apache.org", "example.org", "example.com", "a.example", "b.example", "huggingface.co")
CONTENT = bytes(range(256)) * 4096
COMMIT = "1110a243fdf4706b3f48f1d95db1a4f5529b4d41"
REFERENCE_PAGES = ["docs/reference/api.md", "docs/reference/cli.md"]
GUIDES = [
    f"docs/{name}.md"
    for name in (
        "clustering",  # first, because it shows idle nodes
        "networks",
        "web-ui",
        "downloads",
        "logins",
        "torrents",
        "vpn",
        "nas",
        "copies",
        "disks",
        "folders",
        "models",
        "clients",
        "troubleshooting",
        "limits",
        "monitoring",
        "tags",
    )
]
"""The guides that work on any cluster of three. Each of the others has its own test."""

PLACEHOLDERS = {
    "btih:…&": f"btih:{'b' * 40}&",
    "btih:…": "btih:" + "a" * 40,
    "sha-256=…": f"sha-256={hashlib.sha256(CONTENT).hexdigest()}",
    "SHA256:…": "SHA256:" + "A" * 43,
    "session=…": "session=1",
    "Bearer …": "Bearer 1",
    "--user ann": "--user ann <<< password",
}

EXAMPLE_CODE = "7KQ2-M9XD-4HTB"
"""The code in the examples of `ariacluster allow`."""

CONFIRM_NODES = "ariacluster cluster confirm --yes"
"""Answer the question that nodes which have paired ask before their first secret."""

SINGLE_DOWNLOAD = "scripts/run https://www.apache.org/licenses/LICENSE-2.0.txt"
"""Start a node, download a file with it, and stop it."""

ADD_PHOTOS = "ariacluster add --recursive --watch https://example.org/photos/"
"""Download the example folder."""

ENDLESS = {
    r"ariacluster (up|join \S+/)": "Press Ctrl-C",
    r"status --watch": "nas",
    r"ariacluster (--url \S+ )?watch": r"\.bin|\.iso",
    r"events --follow": "nas|workstation",
    r"curl -N": "event: hello",
    r"events --since .*--follow": r"\w",
}
"""Commands that run until Ctrl-C, and a text that they show."""

NEW_PASSWORD = {"New password": PASSWORD, "Repeat it": PASSWORD}
ANSWERS = {"ariacluster cluster lock": {r"\[y/N\]": "y"} | NEW_PASSWORD, "ariacluster cluster password": NEW_PASSWORD}
"""Commands that ask several questions."""

REFUSED = {
    r"node rm": "online",
    r"rm debian.iso --from": "(last|no) copy",
    r"cluster recover": "nothing to recover",
    r"cluster home": "Only a laptop",
    r"token revoke firefox@": "firefox@",
}
"""Commands that a healthy cluster refuses, and the reason. `test_merge.py` and `test_away.py` use them where they apply."""

CHANGES_THE_SYSTEM = r"ariacluster service|/etc/ariacluster|pipx|loginctl|sudo mount"
"""Commands that install the service or mount a disk, which the integration tests cover."""

OF_OLLAMA = r"^ollama "
"""Commands that `test_real_ollama.py` runs."""

ABOUT_THE_LOCK = r"ariacluster (allow|token|cluster (lock|unlock|password|invite)|login .*--(remember|forget))"
"""Commands that `test_security_guide` runs. The other examples are for a cluster without a password."""

ABOUT_THE_EXAMPLE = (
    r"1f2e3d4c|(?<!/)debian\.iso|"
    r"ariacluster (watch|get|share|copy|move|verify|retry|relink|login|pause|resume|cancel|edit)\b(?! photos)"
)
"""Commands that need the example task."""

TASK_STATES = {
    r"ariacluster (get|share|copy|verify)|--data|rm .*--from": "completed",
    r"retry .*--keep": "page",
    r"ariacluster (retry|relink|login)": "failed",
    r"(cancel|resume) .*--seeding": "seeding",
    r"ariacluster resume": "paused",
}
"""The state in which a command needs the example task, if it is not `downloading`. `page`: failed with an error page."""


class Home:
    """Three machines with a clone of the repository, and a web server that has the names in the examples."""

    def __init__(self, lab: Lab, stack: contextlib.AsyncExitStack) -> None:
        self.lab = lab
        self._stack = stack
        self._certificate = lab.folder / "ca.pem"

    async def set_up(self) -> None:
        # Each open terminal occupies a thread, and a machine with two cores has only six by default.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(32))
        server = await self.lab.add("server")
        self.nas, self.workstation, self.pi = [await self.lab.add(name) for name in ("nas", "workstation", "pi")]
        names = "".join(f"{host.address} {host.name}\n" for host in self.lab.hosts)
        (self.lab.folder / "names").write_text(f"127.0.0.1 localhost\n{names}{server.address} {' '.join(SERVERS)}\n")
        for host in (self.nas, self.workstation, self.pi):
            mount = f"mount --make-rprivate / && mount --bind {self.lab.folder}/names /etc/hosts"
            assert await host.exec("sh", "-c", mount) == (0, "")
            for name in ("scripts", ".venv", "pyproject.toml"):
                (host.facts.files / name).symlink_to(ROOT / name)
            (host.facts.files / "tmp").mkdir()
        await self._serve(server)

    async def _serve(self, host: Host) -> None:
        file = self.lab.folder / "content"
        file.write_bytes(CONTENT)

        async def send(request: web.Request) -> web.StreamResponse:
            if request.path == "/photos/":
                return web.Response(
                    text='<title>Index of /photos/</title><a href="beach.jpg">beach.jpg</a>', content_type="text/html"
                )
            if request.path.startswith("/api/models/"):
                lfs = {"oid": hashlib.sha256(CONTENT).hexdigest(), "size": len(CONTENT), "pointerSize": 132}
                tree = [{"type": "file", "path": "Q4_K_M.gguf", "oid": "b" * 40, "size": len(CONTENT), "lfs": lfs}]
                info = {"id": "ORG/MODEL", "sha": COMMIT, "siblings": [{"rfilename": "Q4_K_M.gguf"}]}
                return web.json_response(tree if "/tree/" in request.path else info)
            if "-page-" in request.path:
                return web.Response(text="<html>Sign in", content_type="text/html")
            return web.Response(status=404) if "failed" in request.path else web.FileResponse(file)

        app = web.Application()
        app.router.add_get("/{path:.*}", send)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        self._stack.callback(_abort_connections, runner)
        listener = await host.socket()
        listener.bind((host.address, 443))
        await web.SockSite(runner, listener, ssl_context=own_certificate(self._certificate, *SERVERS)).start()

    async def terminal(self, host: Host) -> Terminal:
        env = dict.fromkeys(("ARIACLUSTER_CA_CERTIFICATE", "SSL_CERT_FILE"), str(self._certificate))
        return await self._stack.enter_async_context(open_terminal(host, env | {"TMPDIR": f"{host.facts.files}/tmp"}))

    async def start_node(self, host: Host) -> Terminal:
        terminal = await self.terminal(host)
        terminal.enter("scripts/run")
        await terminal.shows("Press Ctrl-C")
        return terminal

    async def code_of(self, host: Host) -> str:
        """Return the code of the node on this host, once it has found a cluster that it can't join unasked."""

        async def shows_code() -> bool:
            return bool((await host.get("/cluster/allow"))["hosts"])

        await until(shows_code, f"{host.name} shows its code")
        return str((await host.get("/cluster/allow"))["code"])

    async def wait_for_three_nodes(self) -> None:
        """A node says that it is ready before its first status report has reached the others."""

        async def all_are_online() -> bool:
            views = [await host.get("/nodes") for host in (self.nas, self.workstation)]
            return all(sum(node["status"] in ("online", "draining") for node in nodes) == 3 for nodes in views)

        await until(all_are_online, "three nodes are online")

    async def replace_tasks(self, state: str) -> None:
        """Leave only the task `debian.iso` of the examples, with the id `1f2e3d4c…`, in this state. `photos` stays, too."""
        host, gid = self.workstation, "1f2e3d4c" + secrets.token_hex(4)
        for task in await host.get("/tasks"):
            if task["name"] != "photos":
                await host.call("DELETE", f"/tasks/{task['id']}?data=true")
        options = {
            "gid": gid,
            "pause": "true",
            "max-download-limit": "0" if state in ("completed", "seeding") else "1K",
        }
        url = f"https://example.org/old-debian-{state}-{gid}.bin"
        call = {"id": 1, "method": "aria2.addUri", "params": [[url], options]}
        if state != "seeding":
            options["out"] = "debian.iso"
        else:
            torrent = base64.b64encode(with_web_seed("debian.iso")).decode()
            call |= {"method": "aria2.addTorrent", "params": [torrent, [], options | {"seed-ratio": "0"}]}
        await host.post("/jsonrpc", call)
        await host.request("PATCH", f"/tasks/{gid}", {"prefer_tags": {"desk": "yes"}})
        if state != "paused":
            await host.post(f"/tasks/{gid}/resume")

        async def has_state() -> bool:
            return bool(
                (await host.get(f"/tasks/{gid}"))["status"]
                == {"page": "failed", "seeding": "completed"}.get(state, state)
            )

        await until(has_state, f"the example task is {state}")


def _abort_connections(runner: web.AppRunner) -> None:
    """A machine that was cut off never answers the end of a TLS session, so a normal close would leave its socket open."""
    assert runner.server is not None
    for connection in runner.server.connections:
        if connection.transport is not None:
            connection.transport.abort()


@pytest.fixture
async def home() -> AsyncIterator[Home]:
    async with Lab(hosts=0) as lab, contextlib.AsyncExitStack() as stack:
        made = Home(lab, stack)
        await made.set_up()
        yield made


def with_web_seed(name: str) -> bytes:
    """Return a torrent of one file, which the example server has."""
    info: dict[str, Bencodable] = {"name": name, "length": len(CONTENT), "piece length": len(CONTENT)}
    return bencode(
        {"info": info | {"pieces": hashlib.sha1(CONTENT).digest()}, "url-list": f"https://example.org/{name}"}
    )


def look_up(table: dict[str, str], command: str) -> str | None:
    return next((value for pattern, value in table.items() if re.search(pattern, command)), None)


async def run_example(terminal: Terminal, command: str, page: str = "") -> str:
    """Run a command. If `page` shows its output, compare that with the real one."""
    # The guide to folders adds the example folder itself.
    if re.search(" photos[ /]", command) and page != "docs/folders.md":
        await terminal.run(ADD_PHOTOS)
    output = await _run(terminal, command)
    if page and command in outputs_of(page):
        compare(outputs_of(page)[command], terminal)
    return output


def compare(sample: str, terminal: Terminal) -> None:
    """Check that the terminal shows the lines of the sample, and no others unless the sample leaves some out with `…`."""
    screen = terminal.screen.replace("[y/N]", "[y/N] y\n")  # The terminal doesn't echo answers.
    assert missing_lines(sample, screen) == [], screen
    if "…" not in sample:
        assert missing_lines(screen, sample) == [], screen


async def shows_idle_nodes(terminal: Terminal) -> bool:
    """Return whether `node status` shows no speeds, which linger for some seconds after a transfer."""
    return "B/s" not in await terminal.run("ariacluster node status")


async def _run(terminal: Terminal, command: str) -> str:
    # Each example gets its own link. Whether a repeated link is a duplicate depends on the node that has downloaded it.
    command = command.replace(" URL", f" https://example.org/{secrets.token_hex(4)}/film.mp4")
    for placeholder, value in PLACEHOLDERS.items():
        command = command.replace(placeholder, value)
    terminal.enter(command)
    dialog = ""
    for question, answer in ANSWERS.get(command, {}).items():
        await terminal.shows(question)
        dialog += terminal.output + answer
        terminal.answer(answer)
    if text := look_up(ENDLESS, command):
        await terminal.shows(text)
        return await terminal.interrupt()
    if reason := look_up(REFUSED, command):
        await terminal.ends(1, 3)
        return (await terminal.shows(reason))[0]
    return dialog + await terminal.ends(0)


@pytest.mark.slow
async def test_readme_works_on_three_machines_with_busy_ports_on_one(home: Home) -> None:
    demo, run_tests, *commands = commands_of("README.md")
    assert (demo, run_tests) == ("scripts/demo", "scripts/test"), ".ci/run runs these"
    installation = commands_of("README.md", "Install on a LAN")
    assert installation[:2] == commands_of("docs/installation.md")[:2], "test_service.py runs these"
    assert installation[-1] == commands_of("docs/docker.md", "Try three nodes on one machine")[0], (
        "test_docker.py runs it"
    )
    commands = [command for command in commands if command not in installation]
    with await home.pi.socket() as api, await home.pi.socket() as web_app:
        for listener, port in ((api, 8000), (web_app, 8080)):
            listener.bind(("0.0.0.0", port))
            listener.listen()
        terminal = await home.terminal(home.pi)
        file = home.pi.facts.files / "Downloads/aria-cluster/LICENSE-2.0.txt"
        assert f"pi:{file}" in await terminal.run(SINGLE_DOWNLOAD)
        assert f"pi:{file}" in await terminal.run(SINGLE_DOWNLOAD), "the second run finds the existing download"
        assert file.read_bytes() == CONTENT

        terminal.enter("scripts/run https://example.org/slow.bin --option max-download-limit=1K")
        await terminal.shows("slow.bin")
        assert "The node has stopped" in await terminal.interrupt()
        await terminal.run("pgrep 'aria2c|ariacluster'", 1)
        assert not list((home.pi.facts.files / "tmp").iterdir())

        node = await home.start_node(home.pi)
        assert ":8010" in node.output and ":8081" in node.output
        assert "=" not in node.output, "no structured log in a terminal"
        await terminal.run("scripts/client.py rm slow.bin")  # The README shows idle nodes.
        await asyncio.gather(home.start_node(home.nas), home.start_node(home.workstation))
        for host in (home.nas, home.workstation):  # The first download has ended the pairing.
            await terminal.run(f"scripts/client.py allow {await home.code_of(host)}")
        await home.wait_for_three_nodes()
        terminal = await home.terminal(home.nas)  # The examples with curl need the usual port.
        await terminal.run("source .venv/bin/activate")
        assert "LICENSE-2.0.txt" in await terminal.run("ariacluster ls")
        for command in commands[:-3]:
            if "1f2e3d4c" in command:
                await home.replace_tasks("downloading")
            await run_example(terminal, command.replace("curl ", "curl --fail "), "README.md")
        await terminal.run("export HF_ENDPOINT=http://nas:8000/hf")  # `add` must ignore that this is its own cluster.
        for command, holders in zip(commands[-3:], (1, 2, 3), strict=True):
            output = await run_example(terminal, f"{command} --watch")
            assert len(set(re.findall(r"  (\w+):/", output))) >= holders, output
        await terminal.run("ariacluster ls")
        assert "private.zip" in terminal.output and "film.mp4" in terminal.output
        assert "Aria Cluster" in await terminal.run("curl -fsSL -H 'Accept: text/html' http://nas:8000/")
        await node.interrupt()


@pytest.mark.slow
async def test_getting_started(home: Home) -> None:
    """The lab has no systemd, so `up` stands in for the service that `test_service.py` installs."""
    page = "docs/getting-started.md"
    for host, heading in ((home.nas, "Getting started"), (home.pi, "On the laptop")):
        install, start = commands_of(page, heading)
        assert install in commands_of("docs/installation.md")
        node = await home.terminal(host)
        node.enter(".venv/bin/" + start.replace("service install", "up"))
        await node.shows("is ready")
    terminal = await home.terminal(home.pi)
    await terminal.run("source .venv/bin/activate")
    for command in commands_of(page):
        if not re.search(CHANGES_THE_SYSTEM, command):
            await run_example(terminal, command, page)
    for folder in (home.nas.facts.files / "Media", home.pi.facts.files):
        assert (folder / "holiday.mkv").read_bytes() == CONTENT


@pytest.mark.slow
async def test_demo_in_a_terminal_leaves_the_real_node_alone(home: Home) -> None:
    real_node = await home.start_node(home.nas)
    terminal, second = await home.terminal(home.nas), await home.terminal(home.nas)
    base = "--base run"  # The scripts are linked from the checkout, whose folder `run` is the developer's.

    terminal.enter(f"scripts/demo {base}")
    web_app = (await terminal.shows(r"Web app: (\S+)\n"))[1]
    client = (await terminal.shows(r"Command line: (.+)\n"))[1]
    # Any of the files may be on the node that is killed.
    sample, screen = (
        re.sub(r"\S+ continues", "", text) for text in (blocks_of("README.md", "text")[0], terminal.screen)
    )
    assert missing_lines(sample, screen) == [], screen
    assert terminal.output.count("film.mkv") > 20, "the progress was redrawn"
    assert "Aria Cluster" in await second.run(f"curl -fsSL -H 'Accept: text/html' {web_app}")
    assert (await second.run(client)).count("completed") == 6
    assert "1 node " in await second.run("scripts/client.py status")
    await second.run(client.replace(" tasks", " add --watch https://example.org/mine.iso"))
    terminal.answer("")
    await terminal.ends(0)
    kept = list(home.nas.facts.files.glob("run/*/*/downloads/*"))
    assert [file.name for file in kept] == ["mine.iso"] and str(kept[0].parent) in terminal.screen
    await second.run("rm -r run")

    terminal.enter(f"scripts/demo https://example.org/a.iso {base}")
    await terminal.shows("Press Enter")
    terminal.answer("")
    await terminal.ends(0)
    [path] = re.findall(r"✓ a.iso: .+, (/.+)", terminal.screen)
    assert Path(path).read_bytes() == CONTENT
    assert await home.nas.get("/tasks") == []
    await real_node.interrupt()
    await second.run("pgrep 'aria2c|ariacluster'", 1)


@pytest.mark.slow
async def test_cluster_script_runs_three_nodes_until_ctrl_c(home: Home) -> None:
    async def has_formed() -> bool:
        status = await home.nas.status()
        return bool(status and status["cluster"]["voters"] == 3)

    terminal = await home.terminal(home.nas)
    terminal.enter("scripts/cluster 3 --base run")
    await until(has_formed, "three nodes vote")
    assert "127.0.0.1:8080" in await terminal.interrupt()
    await terminal.run("pgrep 'aria2c|ariacluster'", 1)


@pytest.mark.slow
@available.networks_needed
async def test_demo_says_that_a_firewall_blocks_multicast_and_goes_on(home: Home) -> None:
    rules = "add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c udp dport 5353 drop"
    assert await home.nas.exec("nft", rules) == (0, "")
    terminal = await home.terminal(home.nas)
    output = await terminal.run("scripts/demo --base run | cat")
    assert "can't use mDNS" in output and "found each other by address" in output


@pytest.mark.slow
async def test_guides(home: Home) -> None:
    """Each guide starts with an empty list. The lab has no systemd, so `up` stands in for `service install`."""
    await home.start_node(home.nas)
    pi_node, _ = await asyncio.gather(home.start_node(home.pi), home.start_node(home.workstation))
    await home.wait_for_three_nodes()
    terminal = await home.terminal(home.workstation)
    await terminal.run("source .venv/bin/activate; echo https://example.org/a.iso > list.txt")
    await terminal.run(CONFIRM_NODES)
    await terminal.run("echo --compat-options no-certifi > yt-dlp.conf")  # trust SSL_CERT_FILE
    await terminal.run("export HF_HUB_DISABLE_UPDATE_CHECK=1")  # Otherwise `hf` prints a hint once a day.
    for name in ("ubuntu", "old"):
        (home.workstation.facts.files / f"{name}.torrent").write_bytes(with_web_seed(f"{name}.iso"))
    for page in GUIDES:
        for task in await home.nas.get("/tasks"):
            await home.nas.call("DELETE", f"/tasks/{task['id']}?data=true")
        if page == "docs/troubleshooting.md":
            await terminal.run("ariacluster add --watch https://example.org/failed.zip", 1)
        if page == "docs/disks.md":
            await terminal.run("ariacluster add --watch --copies all https://example.org/holiday.mkv")
            await until(partial(shows_idle_nodes, terminal), "the copies have ended")
        for command in commands_of(page):
            if not re.search(f"{CHANGES_THE_SYSTEM}|{OF_OLLAMA}", command):
                await run_example(terminal, command, page)

    await pi_node.interrupt()
    for command in (command for page in GUIDES for command in commands_of(page) if "service install" in command):
        pi_node.enter(".venv/bin/" + command.replace("service install", "up"))
        await pi_node.shows("is ready")
        await pi_node.interrupt()


@pytest.mark.slow
async def test_examples_of_the_reference(home: Home) -> None:
    await home.start_node(home.nas)
    node, terminal, elsewhere = [await home.terminal(host) for host in (home.workstation, home.workstation, home.pi)]
    for shell in (node, terminal, elsewhere):
        await shell.run("source .venv/bin/activate")
    node.enter("ariacluster up --tag desk=yes")
    await node.shows("is ready")
    third = await home.terminal(home.nas)  # of two nodes, only one has a vote and can lead
    third.enter(".venv/bin/ariacluster up --drained --name third --data third --dir third-files --port 9000 --no-ui")
    await third.shows("is ready")
    await home.wait_for_three_nodes()
    await terminal.run(CONFIRM_NODES)
    await terminal.run("mkdir -p Videos .config/fish/completions")
    await terminal.run("echo https://example.org/a.iso > list.txt; echo https://example.org/b.iso > links.txt")
    torrent = make_torrent(home.lab.folder / "content", "https://example.org/failed")
    (home.workstation.facts.files / "debian.torrent").write_bytes(torrent.data)
    (home.workstation.facts.files / "old.torrent").write_bytes(with_web_seed("old.iso"))

    for command in dict.fromkeys(command for page in REFERENCE_PAGES for command in commands_of(page)):
        if re.search(f"{CHANGES_THE_SYSTEM}|{ABOUT_THE_LOCK}", command):
            continue
        if re.search(ABOUT_THE_EXAMPLE, command):
            await home.replace_tasks(look_up(TASK_STATES, command) or "downloading")
        if "completion zsh" in command:
            command = f"zsh -fc 'autoload compinit && compinit -u && {command}'"
        shell = elsewhere if command.startswith("ariacluster up") else terminal
        await run_example(shell, command, "docs/reference/api.md")


@pytest.mark.slow
async def test_security_guide(home: Home) -> None:
    await home.start_node(home.nas)
    terminal, elsewhere = await home.terminal(home.nas), await home.terminal(home.pi)
    for shell in (terminal, elsewhere):
        await shell.run("source .venv/bin/activate")
    await terminal.run(f"echo {PASSWORD} > password.txt")
    own_certificate(home.pi.facts.files / "fullchain.pem", "example.org")
    await elsewhere.run("mv fullchain.key privkey.pem")
    await terminal.run("ariacluster add --watch https://example.org/first.zip")  # This ends the pairing.
    await home.start_node(home.workstation)
    code = await home.code_of(home.workstation)

    reference = [
        command for page in REFERENCE_PAGES for command in commands_of(page) if re.search(ABOUT_THE_LOCK, command)
    ]
    reference.sort(key=lambda command: "unlock" in command)  # The others need the lock.
    guide = commands_of("docs/security.md") + commands_of("docs/https.md")
    guide = [command.replace("service install", "up") for command in guide]
    for command in dict.fromkeys(guide + reference):
        shell = elsewhere if command.startswith("ariacluster up") else terminal
        output = await run_example(shell, command.replace(EXAMPLE_CODE, code), "docs/security.md")
        if EXAMPLE_CODE in command:
            compare(outputs_of("docs/security.md")[command], shell)
        if "cluster invite" in command:
            await run_example(elsewhere, re.findall(r"ariacluster join \S+", output)[0])
        if "--tls-cert" in command:
            assert "https://example.org:8080" in output and "https://example.org:8443" in output
        if "cluster lock" in command:
            assert "401" in await terminal.run("curl -fsS http://localhost:8000/tasks", 22)


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [False, True], ids=["private", "locked"])
async def test_replace_a_dead_machine(home: Home, is_locked: bool) -> None:
    """The Pi stands in for the laptop, and the workstation for the new NAS."""
    page = "docs/replace-a-machine.md"
    remove, allow, *rest = commands_of(page)
    hosts = (home.nas, home.pi, home.pi, home.workstation)
    old_node, laptop_node, laptop, new_node = shells = [await home.terminal(host) for host in hosts]
    for shell in shells:
        await shell.run("source .venv/bin/activate")
    for shell, machine in ((old_node, "server"), (laptop_node, "laptop")):
        shell.enter(f"ariacluster up --machine {machine}")
        await shell.shows("is ready")
    await laptop.run("ariacluster settings deliver_to=nas")
    await laptop.run("ariacluster add --watch https://example.org/holiday.mkv")

    async def is_only_on_nas() -> bool:
        return [place["node"]["name"] for place in (await home.pi.get("/tasks"))[0]["locations"]] == ["nas"]

    await until(is_only_on_nas, "only the NAS has the file")
    if is_locked:
        await _run(laptop, "ariacluster cluster lock")
    await home.lab.cut(home.nas)
    await laptop.run("ariacluster add https://example.org/waiting.bin")
    status = await laptop.run("ariacluster status")
    assert "nas is offline" in status and remove not in status, "the removal is suggested only after hours"

    laptop.enter(remove)
    await laptop.shows("Your choice")
    compare(outputs_of(page)[remove], laptop)
    laptop.answer("3")
    assert f"`{rest[-1]}`" in await laptop.ends(0)
    new_node.enter("ariacluster up --name nas")
    await new_node.shows("is ready")
    await laptop.run(allow.replace(EXAMPLE_CODE, await home.code_of(home.workstation)))
    for command in rest:
        await laptop.run(command)

    async def has_both_files() -> bool:
        folder = home.workstation.facts.files / "Downloads/aria-cluster"
        return (folder / "holiday.mkv").exists() and (folder / "waiting.bin").exists()

    await until(has_both_files, "the new NAS has the waiting file and the lost one")


def test_every_page_with_commands_is_covered() -> None:
    pages = {page.relative_to(ROOT).as_posix() for page in (ROOT / "docs").rglob("*.md")}
    tested_here = ("getting-started", "security", "https", "replace-a-machine")
    tested_elsewhere = ("installation", "system-service", "maintenance", "docker", "reference/benchmarks")
    covered = {*REFERENCE_PAGES, *GUIDES, *(f"docs/{name}.md" for name in tested_here + tested_elsewhere)}
    assert {page for page in pages if commands_of(page)} == covered
