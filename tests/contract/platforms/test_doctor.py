"""`doctor` on a running node."""

import json

import pytest

from tests.contract.platforms.nodes import Node

pytestmark = pytest.mark.integration


@pytest.mark.serial  # Each check has four seconds, and that of the ports reads the open files of all processes.
def test_doctor_finds_the_node_with_its_lock_and_ports(node: Node) -> None:
    ran = node.cli("doctor", "--port", str(node.port), "-o", "json")
    assert (ran.returncode, ran.stderr) == (0, b""), ran.stdout
    messages = " ".join(finding["message"] for finding in json.loads(ran.stdout))
    assert f"a running node uses it (pid {node.process().pid})" in messages
    assert messages.count("is used by the running node") == 2
    assert "works, with 1 node" in messages and "This check" not in messages
