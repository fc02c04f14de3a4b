"""The lab's command line. A lab started here runs until `down`."""

import argparse
import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from tests.support.waiting import until

from . import lab as lan
from .control import LabError
from .host import Host, Refused
from .lab import Lab
from .machine import ROOT

FOLDER = ROOT / "run" / "lab"
_ALL = "all"
_HOST = "HOST is a name as `ps` shows it, its number, or `all` where that makes sense."


def main(arguments: Sequence[str] | None = None) -> int:
    """Return the exit code: 0 success, 1 failure, 2 usage error. `exec` returns the command's code."""
    words = _parser().parse_args(arguments)
    try:
        return int(asyncio.run(words.action(words)) or 0)
    except (LabError, Refused, aiohttp.ClientError, TimeoutError) as error:
        sys.stderr.write(f"{error or type(error).__name__}\n")
        return 1
    except KeyboardInterrupt:
        return 130


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="scripts/lab", description="A LAN of hosts on this machine.", epilog=_HOST)
    parser.add_argument("--folder", type=Path, default=FOLDER, help="the lab's folder (default: %(default)s)")
    actions = parser.add_subparsers(metavar="VERB", required=True)

    def action(name: str, does: Callable[[Any], Awaitable[int | None]], help: str, *arguments: str) -> Any:
        made = actions.add_parser(name, help=help, description=help, epilog=_HOST)
        made.set_defaults(action=does)
        for argument in arguments:
            made.add_argument(argument, metavar=argument.upper())
        return made

    made = action("up", _up, "create the LAN, without starting nodes")
    made.add_argument("count", metavar="N", nargs="?", type=int, default=3)
    made.add_argument("--ipv6-only", action="store_true", help="no IPv4 addresses")
    made.add_argument("--no-ula", action="store_true", help="use only link-local IPv6 addresses")
    made.add_argument("--keep", action="store_true", help="reuse the folders of the last lab")
    action("down", _down, "stop the LAN and its processes; the hosts' folders stay until the next `up`")
    action("ps", _ps, "list the hosts with their address, process and cluster")
    made = action("start", _start, "start a host's node as `ariacluster up FLAGS` does", "host")
    made.add_argument("flags", metavar="FLAGS", nargs=argparse.REMAINDER)
    action("stop", _each(Host.stop), "stop a host's node gracefully (SIGTERM)", "host")
    action("kill", _each(Host.kill), "kill all processes of a host (SIGKILL)", "host")
    action("pause", _each(Host.pause), "pause all processes of a host (SIGSTOP)", "host")
    action("resume", _each(Host.resume), "resume a paused host", "host")
    action("wipe", _each(Host.wipe), "stop a host's node and remove its data folder", "host")
    made = action("cut", _cut, "block traffic between A and B, or isolate A", "a")
    made.add_argument("b", metavar="B", nargs="?")
    made.add_argument("--one-way", action="store_true", help="only from A to B")
    made = action("heal", _heal, "undo the cuts between A and B, those of A, or all")
    made.add_argument("a", metavar="A", nargs="?")
    made.add_argument("b", metavar="B", nargs="?")
    action("shape", _shape, "limit a host's speed in both directions: 20mbit; 0 for no limit", "host", "rate")
    made = action("multicast", _multicast, "pass or drop a host's mDNS packets", "host")
    made.add_argument("setting", metavar="on|off|drop PERCENT", nargs="+")
    made = action("address", _address, "show or change a host's address", "host")
    made.add_argument("address", metavar="ADDRESS", nargs="?")
    action("link", _link, "bring a host's interface down or up", "host", "state")
    action("clone", _clone, "copy a host's data folder to another, whose node is stopped", "source", "target")
    action("split", _split, "move hosts to a separate switch; without hosts, undo the split").add_argument(
        "hosts", metavar="HOST", nargs="*"
    )
    action("bridge", _bridge, "connect the two switches")
    action("exec", _exec, "run a command on a host", "host").add_argument(
        "command", metavar="CMD", nargs=argparse.REMAINDER
    )
    action("logs", _logs, "show the log of a host's node", "host").add_argument("-f", "--follow", action="store_true")
    made = action("api", _api, "send a request to a host's node: GET /status", "host", "method", "path")
    made.add_argument("json", metavar="JSON", nargs="?")
    return parser


def _start_detached(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    environment = os.environ | lan.holder_environment()
    with log.open("wb") as output:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, start_new_session=True
        )


async def _up(words: Any) -> None:
    if lan.holder_in(words.folder):
        raise LabError("a lab is already running: see `ps`, or stop it with `down`")
    if not words.keep:
        shutil.rmtree(words.folder / "hosts", ignore_errors=True)
    command = lan.holder_command(words.folder, ipv6_only=words.ipv6_only, ula=not words.no_ula)
    holder = _start_detached(command, log := words.folder / "holder.log")
    await until(lambda: lan.holder_in(words.folder) or holder.poll() is not None, "the lab starts")
    if holder.returncode is not None:
        raise LabError(f"the lab does not start: {log.read_text(errors='replace')}")
    lab = await Lab.attach(words.folder)
    for number in range(1, words.count + 1):
        await lab.add(f"host{number}")
    await _ps(words)


async def _down(words: Any) -> None:
    await (await Lab.attach(words.folder)).down()


async def _ps(words: Any) -> None:
    lab = await Lab.attach(words.folder)
    text = await lab.node_statuses()
    rows = [("HOST", "ADDRESS", "IPV6", "PID", "NODE", "CLUSTER")]
    for host in lab.hosts:
        facts = host.facts
        off = "off" if facts.code is None else f"ended with {facts.code}"
        node = "paused" if facts.paused else "running" if facts.running else off
        rows.append(
            (
                host.name,
                facts.address or "-",
                facts.ula or "-",
                str(facts.pid or "-"),
                node,
                _format_status(text[host.name]) if host.name in text else "",
            )
        )
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    for row in rows:
        _print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def _format_status(status: Any) -> str:
    if not status:
        return "no answer, or none yet"
    cluster = status["cluster"]
    leader = cluster["leader"]["name"] if cluster["leader"] else "nobody"
    quorum = "" if cluster["has_quorum"] else ", no quorum"
    return f"{cluster['id']}: {cluster['members']} members, led by {leader} (term {cluster['term']}){quorum}"


def _each(does: Callable[[Host], Awaitable[Any]]) -> Callable[[Any], Awaitable[int]]:
    async def to_all(words: Any) -> int:
        results = await asyncio.gather(*map(does, await _hosts(words)), return_exceptions=True)
        failures = [result for result in results if isinstance(result, BaseException)]
        for failure in failures:
            sys.stderr.write(f"{failure}\n")
        return len(failures) > 0

    return to_all


async def _start(words: Any) -> None:
    for host in await _hosts(words):
        await host.start(*(flag for flag in words.flags if flag != "--"))


async def _cut(words: Any) -> None:
    lab = await Lab.attach(words.folder)
    await lab.cut(lab.host(words.a), lab.host(words.b) if words.b else None, one_way=words.one_way)


async def _heal(words: Any) -> None:
    lab = await Lab.attach(words.folder)
    await lab.heal(lab.host(words.a) if words.a else None, lab.host(words.b) if words.b else None)


async def _shape(words: Any) -> None:
    for host in await _hosts(words):
        await host.shape(words.rate)


async def _multicast(words: Any) -> None:
    lab = await Lab.attach(words.folder)
    match words.setting:
        case ["on"] | ["off"]:
            setting: Any = words.setting[0]
        case ["drop", percent] if percent.isdecimal():
            setting = int(percent)
        case _:
            raise LabError("usage: multicast HOST on|off|drop PERCENT")
    await lab.multicast(setting, None if words.host == _ALL else lab.host(words.host))


async def _address(words: Any) -> None:
    host = await _host(words)
    if words.address:
        await host.readdress(words.address)
    else:
        _print(host.address)


async def _link(words: Any) -> None:
    if words.state not in ("up", "down"):
        raise LabError("usage: link HOST up|down")
    for host in await _hosts(words):
        await host.link(words.state == "up")


async def _clone(words: Any) -> None:
    lab = await Lab.attach(words.folder)
    await lab.clone(lab.host(words.source), lab.host(words.target))


async def _split(words: Any) -> None:
    lab = await Lab.attach(words.folder)
    await lab.split(*map(lab.host, words.hosts))


async def _bridge(words: Any) -> None:
    await (await Lab.attach(words.folder)).bridge()


async def _exec(words: Any) -> int:
    host = await _host(words)
    # Ctrl-C reaches only this process. The command ends when we disconnect.
    return (await host.exec(*words.command, files=[0, 1, 2], env={"TERM": os.environ.get("TERM", "dumb")})).code


async def _logs(words: Any) -> None:
    host = await _host(words)
    program = ["tail", "-n", "+1", *["-F"] * words.follow, str(host.log)]
    os.execvp(program[0], program)


async def _api(words: Any) -> int:
    host = await _host(words)
    status, answer = await host.call(
        words.method.upper(), words.path, msgspec.json.decode(words.json) if words.json else None
    )
    _print(msgspec.json.format(msgspec.json.encode(answer), indent=2).decode())
    return status >= 400


async def _hosts(words: Any) -> list[Host]:
    lab = await Lab.attach(words.folder)
    return lab.hosts if words.host == _ALL else [lab.host(words.host)]


async def _host(words: Any) -> Host:
    return (await Lab.attach(words.folder)).host(words.host)


def _print(line: str) -> None:
    sys.stdout.write(line + "\n")
