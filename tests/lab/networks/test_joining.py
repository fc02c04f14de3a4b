"""Nodes form one cluster whichever side can connect, and `join` prints only what is true and commands that work."""

import asyncio
import re
import shlex
import sys

import pytest

from tests.lab import available
from tests.lab.downloads import all_completed, submit
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.lab.machine import SUBNET
from tests.support.waiting import until

from .equipment import Internet, enable_firewall, make_container, shell
from .steps import invitation, join_with_code, start

pytestmark = [pytest.mark.integration, pytest.mark.slow, available.networks_needed]

UFW = "sudo ufw allow 8000,8001/tcp"
UNFINISHED = {"url": "http://example.org/waits", "tags": {"no": "node"}}
"""A task that no node can take. It keeps its node from joining another cluster by itself."""


async def run(host: Host, arguments: str, code: int = 0) -> str:
    ran = await host.exec(sys.executable, "-m", "ariacluster", *shlex.split(arguments))
    assert ran.code == code, ran.output
    return ran.output


def printed_join(text: str) -> str:
    """Return the arguments of the last `ariacluster join` in the text, with the answer to its question."""
    return f"{re.findall(r'ariacluster (join [^`\s]+)', text)[-1]} --yes"


async def problem_with(lab: Lab, host: Host, words: str, *, without: str = "cluster recover") -> str:
    async def problem() -> str:
        problems = " ".join((await host.get("/status"))["problems"])
        return problems if words in problems and without not in problems else ""

    return await until(problem, f"the status of {host.name} says {words}")


async def test_workstation_with_a_firewall_may_start_first_and_its_links_and_invitations_work() -> None:
    async with Lab(hosts=3, ula=False) as lab:
        workstation, nas, other = lab.hosts
        origin = await lab.origin()
        await enable_firewall(workstation)
        await start(lab, workstation)
        task = await submit(workstation, origin, "file", size=1000)
        await all_completed(lab, workstation, [task])
        await start(lab, nas)
        await join_with_code(workstation, nas, "join --yes")
        await lab.one_cluster()
        await run(workstation, "join")
        for host in (nas, workstation):
            [link] = re.findall(r"http://\S+", await run(host, f"share {task}"))
            assert await shell(other, f"curl -sf --noproxy '*' --max-time 20 {link} | wc -c") == "1000"
        await other.start("--join", (await run(workstation, "cluster invite")).split()[-1])
        await lab.one_cluster()


async def test_two_machines_with_firewalls_and_an_open_one_may_start_together() -> None:
    async with Lab(hosts=3, ula=False) as lab:
        await asyncio.gather(*map(enable_firewall, lab.hosts[:2]))
        await asyncio.gather(*(host.start() for host in lab.hosts))
        await lab.one_cluster()


async def test_status_has_the_command_for_a_used_workstation_that_hears_no_mdns() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        workstation, nas = lab.hosts
        await enable_firewall(workstation, mdns=False)
        await start(lab, workstation)
        await workstation.post("/tasks", UNFINISHED)
        await start(lab, nas)
        await join_with_code(workstation, nas, printed_join(await problem_with(lab, nas, UFW)))
        await lab.one_cluster()


async def test_two_firewalls_are_named_and_opening_one_is_enough() -> None:
    async with Lab(hosts=2, ula=False) as lab:
        for host in lab.hosts:
            await enable_firewall(host)
            await start(lab, host)
        for host in lab.hosts:
            problem = await problem_with(lab, host, UFW, without="ariacluster join")
            for text in (problem, await run(host, "join", code=1)):
                assert UFW in text and all(end.name in text for end in lab.hosts)
        await enable_firewall(lab.hosts[1], open_ports=[8000, 8001])
        await lab.one_cluster()


async def test_join_fails_while_the_newcomer_has_no_path_to_the_leader() -> None:
    async with Lab(hosts=3, ula=False) as lab:
        leader, member, new = lab.hosts
        await start(lab, leader, "--no-mdns")
        await start(lab, member, "--no-mdns", "--join", leader.address)
        await asyncio.gather(enable_firewall(leader), enable_firewall(new))
        await start(lab, new, "--no-mdns")
        await new.post("/tasks", UNFINISHED)
        for target in (await invitation(member), member.address):
            text = await run(new, f"join {target} --yes", code=1)
            assert UFW in text and leader.name in text and "recover" not in text
        await enable_firewall(new, open_ports=[8000, 8001])
        assert UFW not in await run(new, f"join {member.address}")
        assert {node["status"] for node in await leader.get("/nodes")} == {"online"}


@pytest.mark.parametrize("way", ["elsewhere", "invitation", "invitation at start"])
async def test_printed_command_works_between_two_houses_with_the_same_addresses(way: str) -> None:
    async with Lab(hosts=2, ula=False) as lab:
        nas, other = lab.hosts
        internet = await Internet.create(lab, home=[nas], other_subnet=SUBNET)
        await internet.move(other, internet.elsewhere, 1)
        await internet.join_vpn(nas)
        address = await internet.join_vpn(other)
        await start(lab, nas)
        await nas.post("/tasks", UNFINISHED)
        await nas.lock()
        if way == "invitation at start":
            await other.start("--join", (await run(nas, "cluster invite")).split()[-1])
        else:
            await start(lab, other)
            text = await (run(nas, "cluster invite") if way == "invitation" else run(nas, f"join {address}", code=1))
            await run(other, printed_join(text))
        await lab.one_cluster()


async def test_older_containers_with_the_same_address_join_a_new_nas() -> None:
    async with Lab(hosts=5, ula=False) as lab:
        nas, machines, containers = lab.hosts[0], lab.hosts[1:3], lab.hosts[3:]
        for machine, container in zip(machines, containers, strict=True):
            await make_container(lab, container, on=machine)
            await start(lab, container)
        await start(lab, nas)
        for container in containers:
            await join_with_code(container, nas, f"join {nas.address} --yes")
        assert [node["status"] for node in await nas.get("/nodes")] == ["online"] * 3


async def test_join_takes_a_dns_name_with_an_ipv6_address() -> None:
    async with Lab(hosts=2, ipv6_only=True) as lab:
        workstation, nas = lab.hosts
        await enable_firewall(workstation)
        hosts_file = workstation.log.with_name("hosts")
        await shell(
            workstation,
            f"echo {nas.address} nas.tail1234.ts.net > {hosts_file}",
            f"mount --bind {hosts_file} /etc/hosts",
        )
        for host in lab.hosts:
            await start(lab, host, "--no-mdns")
        await run(workstation, "join nas.tail1234.ts.net")
        await run(workstation, f"join {nas.address}")
