"""`ariacluster doctor` with and without a running node."""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes, ports
from tests.support.waiting import guard

pytestmark = pytest.mark.integration


async def doctor(*arguments: str) -> tuple[int, list[dict[str, Any]]]:
    """Return the exit code and the findings."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "ariacluster.cli.main", "-o", "json", "doctor", "--bind", "127.0.0.1", *arguments,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    try:
        async with asyncio.timeout(guard()):
            out, err = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert err == b"", err
    return process.returncode or 0, json.loads(out)


def select(findings: list[dict[str, Any]], check: str) -> str:
    """Return the findings of one check as lines of `state: message`."""
    return "\n".join(f"{f['state']}: {f['message']}" for f in findings if f["check"] == check)


@pytest.mark.serial
async def test_doctor_on_the_machine_of_a_running_node(tmp_path: Path) -> None:
    """The doctor has 4 s to find the owner of a port among all processes, and other tests would add hundreds."""
    async with nodes.cluster(tmp_path, 2, mdns=True) as cluster:
        one, two = cluster.nodes
        own = ["--cluster", one.cluster, "--dir", str(one.downloads), "--port", str(one.port)]
        (code, findings), (other_code, other_findings) = await asyncio.gather(
            doctor("--port", str(one.port)), doctor(*own, "--data", str(tmp_path / "other"))
        )
        assert code == 0, findings
        assert f"pid {one.process.pid}" in select(findings, "data folder") and one.cluster in select(
            findings, "data folder"
        )
        assert select(findings, "ports").count("used by the running node") == 2
        assert "in both directions with node2." in select(findings, "multicast")
        assert f"Found nodes of the cluster '{one.cluster}': node2" in select(findings, "multicast")
        assert select(findings, "nodes") == "ok: Reached: node2."
        assert select(findings, "versions").startswith("ok: ") and select(findings, "clocks").startswith("ok: ")
        assert select(findings, "cluster").startswith("ok: ")
        assert (other_code, "another data folder" in select(other_findings, "ports")) == (0, True), other_findings
        assert not (tmp_path / "other").exists()
        assert (await two.get("/nodes"))[0] == 200 and len((await two.get("/nodes"))[1]) == 2


async def test_doctor_without_a_running_node(tmp_path: Path) -> None:
    port = ports.free_ports(2)
    unused = ports.free_port()
    code, findings = await doctor(
        "--port", str(port), "--data", str(tmp_path / "data"), "--dir", str(tmp_path / "downloads"), "--no-mdns",
        "--join", f"127.0.0.1:{unused}",
    )  # fmt: skip
    assert code == 1, "the node in --join is not there"
    assert select(findings, "nodes") == f"problem: 127.0.0.1:{unused} refuses the connection."
    assert select(findings, "ports").count("is free") == 2
    assert select(findings, "cluster").startswith("skipped: ") and select(findings, "multicast").startswith("skipped: ")
    assert select(findings, "data folder").startswith("ok: ")
    assert select(findings, "aria2c").startswith(("ok: ", "warning: "))  # the packaged one has an outdated OpenSSL
    assert list(tmp_path.iterdir()) == [], "nothing was created"
