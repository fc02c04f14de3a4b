"""The current code against the fixtures of each release."""

import json
import tarfile
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ariacluster_node.doctor.this_machine import evaluate_data, inspect_data
from ariacluster_node.main import ExitCode
from tests.contract.formats import schemas
from tests.contract.formats.frozen import FIXTURES
from tests.contract.formats.record import FILES, running, serving_files
from tests.integration.files.steps import ask, completed, task_when, user_files
from tests.support import locked
from tests.support.nodes import Node

RELEASES = sorted(FIXTURES.glob("*.*.*/"))

SENTENCES = {"reason", "text", "message", "error_message"}
"""Fields that may be reworded. Their codes may not."""


def without_sentences(fields: dict[str, Any]) -> dict[str, Any]:
    # The `error` of a file is a sentence, too. Among the values of a message, `error` is a code that has to stay.
    sentences = SENTENCES | {"error"} if "error_values" in fields else SENTENCES
    return {name: value for name, value in fields.items() if name not in sentences}


def extract(path: Path, work: Path) -> None:
    with tarfile.open(path) as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(work)


def all_files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.integration
async def test_older_data_folder_is_refused_unchanged_and_the_advice_works(tmp_path: Path) -> None:
    extract(RELEASES[0] / "node.tar.gz", tmp_path)
    node = Node("nas", tmp_path, "fixture")
    identity = json.loads((node.data / "identity.json").read_text())
    (node.data / "identity.json").write_text(json.dumps(identity | {"v": identity["v"] - 1}))
    before, downloaded = all_files(node.data) | all_files(node.downloads), user_files(node.downloads)
    [finding] = evaluate_data(await inspect_data(node.data), "fixture")
    assert (finding.state, finding.advice) == ("problem", "")
    assert "is from an older Aria Cluster, so rename it and start again" in finding.message
    await node.start("--no-mdns")
    assert await node.process.wait() == ExitCode.INVALID_CONFIG
    assert (await node.process.text()).count(finding.message) == 1
    assert all_files(node.data) | all_files(node.downloads) == before

    node.data.rename(tmp_path / "renamed")
    async with serving_files(port=0) as origin, running(node):
        group = await ask(node, "POST", "/groups", {"url": origin.url("/folder/"), "defaults": {"dir": "log"}})
        await completed(node, group["task"])
    assert user_files(node.downloads) == downloaded


def test_formats_and_api_have_only_grown() -> None:
    assert RELEASES
    for release in RELEASES:
        frozen = json.loads((release / "schemas.json").read_text())
        assert list(schemas.breaking_changes(frozen, schemas.current())) == [], release.name


@pytest.mark.integration
async def test_node_continues_with_the_folders_of_each_release(tmp_path: Path) -> None:
    assert RELEASES
    for release in RELEASES:  # one after the other, because their links have the same port
        for has_index in (True, False):
            await continue_with(release, tmp_path / f"{release.name}-{has_index}", has_index=has_index)


async def continue_with(release: Path, work: Path, *, has_index: bool) -> None:
    """Start a node on the recorded folders. Without its index of the manifests, it has to read their journal."""
    extract(release / "node.tar.gz", work)
    recorded = json.loads((release / "api.json").read_text().replace("$WORK", str(work)), object_hook=without_sentences)
    tasks = recorded["responses"]["/tasks"]
    node = Node("nas", work, "fixture")
    node.cluster_token = recorded["token"]
    if not has_index:
        [index] = node.data.glob("files-*.sqlite")
        index.unlink()
    async with serving_files() as origin, running(node):
        assert (await node.call("GET", "/tasks", headers={"Authorization": "Bearer wrong"}))[0] == 401
        await ask(node, "POST", "/login", {"password": locked.PASSWORD})
        for path, response in recorded["responses"].items():
            assert schemas.without_additions(await ask(node, "GET", path), response) == response

        for task in (task for task in tasks if task["name"] == "partial.bin"):
            await ask(node, "POST", f"/tasks/{task['id']}/resume")
            await completed(node, task)
            ranges = [headers.get("Range", "").partition("-")[0] for headers in origin.seen.pop("/partial.bin")]
            assert any(int(start.removeprefix("bytes=") or 0) >= 2**20 for start in ranges), "it started over"
        origin.put("/unfinished/b", b"b")
        for task in (task for task in tasks if task["name"] == "unfinished"):
            await ask(node, "POST", f"/tasks/{task['id']}/retry")
            await completed(node, task)
            assert user_files(node.downloads / task["dir"] / "unfinished") == {"a": b"a", "b": b"b"}
        assert not origin.seen.get("/unfinished/a"), "it started over"
        for folder in ("snapshot", "log"):
            assert {name: (node.downloads / folder / name).read_bytes() for name in FILES} == FILES

        # Only the digests in the manifests can tell these two apart.
        (node.downloads / "log/grüße.txt").write_bytes(b"HELLO")
        damaged = {}
        for task in (task for task in tasks if task["name"] == "grüße.txt"):
            await ask(node, "POST", f"/tasks/{task['id']}/verify")
            verified = await task_when(
                node, task, lambda found: not any(copy["verifying"] for copy in found["locations"]), "it is verified"
            )
            damaged[task["dir"]] = bool(verified["damaged"])
        assert damaged == {"snapshot": False, "log": True}


@pytest.mark.parametrize(
    ("direction", "fields", "expected"),
    [
        ("inputs", [("a", int), ("b", int, 1), ("c", int, 2)], []),
        ("inputs", [("a", int | None), ("b", int, 1)], []),
        ("inputs", [("a", int), ("renamed", int, 1)], ["x.*.b was removed"]),
        ("inputs", [("a", str), ("b", int, 1)], ["x.*.a can no longer be integer"]),
        ("inputs", [("a", int), ("b", int, 2)], ["x.*.b has another default"]),
        ("inputs", [("a", int), ("b", int, 1), ("c", int)], ["x.*.c is now required"]),
        ("inputs", [("b", int, 1), ("a", int)], ["x.* has its fields in another order"]),
        ("outputs", [("a", int), ("b", int, 1), ("c", int)], []),
        ("outputs", [("a", int | None), ("b", int, 1)], ["x.*.a can now be null"]),
        ("outputs", [("a", int, 0), ("b", int, 1)], ["x.*.a is now optional"]),
    ],
)
def test_breaking_changes_are_noticed(direction: str, fields: list[Any], expected: list[str]) -> None:
    def described(name: str, fields: list[Any]) -> schemas.Schema:
        [item], definitions = msgspec.json.schema_components([msgspec.defstruct(name, fields, kw_only=True)])
        return {"inputs": {}, "outputs": {}, direction: {"x": {"items": item}}, "$defs": definitions}

    old, new = described("Old", [("a", int), ("b", int, 1)]), described("New", fields)
    assert list(schemas.breaking_changes(old, new)) == expected
