"""A running node against its OpenAPI description: no internal errors, undocumented statuses or schema violations."""

import sys
from pathlib import Path

import pytest

from ariacluster.protocol import routes
from tests.support import nodes, processes

pytestmark = pytest.mark.integration

SECONDS = 30
"""Time budget for all requests. The seed determines the requests."""

ENDLESS = "/events"
LAST = ["/cluster/recover", "/cluster/merge"]
"""The event stream never ends, and these two operations replace the cluster."""

WAITING = "POST /cluster/allow"
"""With a random code, it waits longer for the newcomer than the tester waits for a response."""

CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,"
    "response_schema_conformance,unsupported_method,allow_header_conformance"
)

CONFIGURATION = f"""
[[operations]]
include-path = "{routes.TASK_FILE}"
checks.not_a_server_error.expected-statuses = ["2xx", "3xx", "4xx", "503"]
"""
"""The random requests may start a download. Until that has bytes, the description promises 503 for its file."""


@pytest.mark.slow
async def test_responses_match_the_openapi_description(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        for number in range(3):
            status, known = await node.post("/tasks", {"url": f"http://127.0.0.1:9/{number}", "tags": {"a": "b"}})
            assert status == 201, known
        (tmp_path / "schemathesis.toml").write_text(CONFIGURATION)
        tester = await processes.start(
            [
                str(Path(sys.executable).with_name("schemathesis")), "run", f"http://{node.address}/openapi.json",
                "--seed", "11", "--generation-database", "none", "--max-examples", "25", "--max-time", str(SECONDS),
                "--phases", "examples,coverage,fuzzing", "--checks", CHECKS, "--mode", "all", "--continue-on-failure",
                "--exclude-name", WAITING,
                "--exclude-path", ENDLESS, *(word for path in LAST for word in ("--exclude-path", path)),
                "--suppress-health-check", "all", "--warnings", "off", "--no-color", "--request-timeout", "10",
                *(["--header", f"Authorization: Bearer {node.token}"] if node.cluster_token else []),
            ],
            tmp_path, name="tester", cwd=tmp_path,
        )  # fmt: skip
        code = await tester.wait(timeout=150)
        assert code == 0, await tester.text()
        assert (await node.get("/readyz"))[0] == 200
