"""The commands and settings of `compose.yaml`, on hosts of the lab in place of containers."""

import re
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.lab import available
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support.waiting import until

from .equipment import make_container, shell

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs_sources, available.networks_needed]

COMPOSE = (Path(__file__).parents[3] / "compose.yaml").read_text("utf-8")
OWN_SECRETS = {"ARIACLUSTER_PASSWORD": "correct horse battery", "ARIACLUSTER_JOIN_SECRET": "s" * 32}


def read_services(volume: Path, dot_env: dict[str, str]) -> dict[str, Any]:
    """Return the services with these variables from `.env`, and with `volume` as their shared volume."""
    text = re.sub(r"\$\{(\w+):-(.*?)}", lambda found: dot_env.get(found[1]) or found[2], COMPOSE)
    services = yaml.safe_load(text.replace("/secret/", f"{volume}/"))["services"]
    for service in services.values():
        service["environment"] = {name: value or "" for name, value in service["environment"].items()}
    return dict(services)


async def up(services: dict[str, Any], containers: list[Host]) -> None:
    """Write the join secret, and start a node on each of the hosts."""
    init = services["join-secret"]
    ran = await containers[0].exec(sys.executable, *init["entrypoint"][1:], env=init["environment"])
    assert ran.code == 0, ran.output
    for number, container in enumerate(containers, 1):
        await container.start(env=services[f"node{number}"]["environment"])


async def status_code(client: Host, address: str) -> str:
    """Return the status of a request for `localhost:8000` that is forwarded to this address."""
    options = ["--silent", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}"]
    return (await client.exec("curl", *options, "--connect-to", f"::{address}:", "localhost:8000/tasks")).output


@pytest.mark.parametrize("dot_env", [{}, OWN_SECRETS], ids=["default", "own secrets"])
async def test_three_nodes_join_unattended_and_again_after_a_restart(dot_env: dict[str, str], tmp_path: Path) -> None:
    async with Lab(hosts=3, ula=False) as lab:
        await lab.multicast("off")
        names = tmp_path / "hosts"
        names.write_text("".join(f"{host.address} node{number}\n" for number, host in enumerate(lab.hosts, 1)))
        for host in lab.hosts:
            await shell(host, f"mount --bind {names} /etc/hosts")
        services = read_services(tmp_path, dot_env)
        await up(services, lab.hosts)
        cluster, secret = await lab.one_cluster(), (tmp_path / "join-secret").read_text()
        assert secret == dot_env.get("ARIACLUSTER_JOIN_SECRET", secret)

        for host in lab.hosts:
            await host.stop()
        await up(services, lab.hosts)
        assert (await lab.one_cluster(), (tmp_path / "join-secret").read_text()) == (cluster, secret)


@pytest.mark.parametrize(
    ("dot_env", "for_host"),
    [({}, "200"), ({"PUBLISHED_ON": "0.0.0.0"}, "401"), (OWN_SECRETS, "401")],
    ids=["default", "open ports", "password"],
)
async def test_host_is_trusted_only_while_the_ports_are_closed(
    dot_env: dict[str, str], for_host: str, tmp_path: Path
) -> None:
    services = read_services(tmp_path, dot_env)
    published_on = services["node1"]["environment"]["ARIACLUSTER_PUBLISHED_ON"]
    assert {port.rsplit(":", 2)[0] for service in services.values() for port in service.get("ports", ())} == {
        published_on
    }
    async with Lab(hosts=3, ula=False) as lab:
        machine, container, neighbor = lab.hosts
        # The port is open in every case, because Docker before version 28 lets neighbors route to a container.
        await make_container(lab, container, on=machine, published=[8000])
        await up(services, [container])

        async def has_cluster() -> bool:
            status = await container.status()
            return bool(status and status["cluster"]["leader"])

        await until(has_cluster, "the first node has created the cluster")
        assert await status_code(machine, container.address) == for_host
        assert await status_code(neighbor, machine.address) == "401"
