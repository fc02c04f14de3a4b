"""Limits and environment of the owner's command."""

from pathlib import Path

import pytest

from ariacluster_node.extras.arrivals.shell import MAX_OUTPUT_BYTES, run_shell


@pytest.mark.parametrize(
    ("end", "timeout", "status"), [("wait", 0.3, None), ("exit 4", 60, 4), ("kill -9 $$", 60, 137)]
)
async def test_children_end_with_the_command(tmp_path: Path, end: str, timeout: float, status: int | None) -> None:
    variables = {"LOCK": str(tmp_path / "lock")}
    command = f'trap "" TERM; exec 9> "$LOCK"; flock 9; sleep 600 & {end}'
    assert await run_shell(command, variables, timeout) == (status, "")
    assert await run_shell('flock "$LOCK" true', variables, 10) == (0, "")


async def test_output_is_bounded_and_printable() -> None:
    _, output = await run_shell(r"cat; printf '%01000000d\n\033[31mred\a\377' 0", {}, 60)
    assert len(output) <= MAX_OUTPUT_BYTES and output.endswith("0 | red\ufffd")


async def test_command_gets_no_secrets_of_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ARIACLUSTER_PASSWORD", "HF_TOKEN", "https_proxy"):
        monkeypatch.setenv(name, "hunter2")
    _, output = await run_shell("env", {"DOWNLOAD_NAME": "$(id)"}, 60)
    assert "hunter2" not in output and "DOWNLOAD_NAME=$(id)" in output
