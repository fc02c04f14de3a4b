"""Adds downloads to a real node and checks their results."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.support.nodes import Node
from tests.support.servers.scripted import Request, Response, file
from tests.support.waiting import until

Task = dict[str, Any]

MARKS = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

LARGE = random.Random(1).randbytes(8_000_000)
SMALL = LARGE[:50_000]

MAX_LOG_LINES = 30


def small_file(request: Request) -> Response:
    return file(request, SMALL)


async def add(node: Node, url: str | None = None, headers: Mapping[str, str] | None = None, **fields: Any) -> str:
    """Add a task with a folder of its own, so that its file keeps its name. Return its id."""
    body = {"dir": random.randbytes(8).hex(), "force": True} | ({"url": url} if url else {}) | fields
    body["headers"] = [f"{name}: {value}" for name, value in (headers or {}).items()]
    status, task = await node.post("/tasks", body)
    assert status == 201, task
    return str(task["id"])


async def wait_for(node: Node, task_id: str, condition: Callable[[Task], object], timeout: float | None = None) -> Task:
    """Return the task once it meets the condition, or has ended."""
    task: Task = {}

    async def is_met() -> bool:
        task.update((await node.get(f"/tasks/{task_id}"))[1])
        return task["status"] in ("completed", "failed") or bool(condition(task))

    try:
        await until(is_met, "the task gets there", timeout=timeout)
    except TimeoutError:
        summary = f"{task['url']} is still {task['status']}: {task['reason']} {messages(task)}"
        raise AssertionError("\n".join([summary, *await _log_lines_about(node, task_id)])) from None
    return task


async def _log_lines_about(node: Node, task_id: str) -> list[str]:
    """Return the node's last log lines about the task, or about aria2 and the worker, which can hold up every task."""
    subjects = (f"task={task_id}", 'event="aria2 ', 'event="worker ', 'event="node ')
    lines = (await node.process.text()).splitlines()
    return [line for line in lines if any(subject in line for subject in subjects)][-MAX_LOG_LINES:]


async def ended(node: Node, task_id: str) -> Task:
    return await wait_for(node, task_id, lambda _: False)


def messages(task: Task) -> list[str]:
    return [failure["message"] for failure in task["failures"]]


async def content(node: Node, task: Task) -> bytes:
    assert task["status"] == "completed", task["error_message"]
    return await asyncio.to_thread(Path(node.downloads, task["files"][0]["path"]).read_bytes)


async def assert_downloads(node: Node, url: str, expected: bytes = SMALL, **fields: Any) -> Task:
    task = await ended(node, await add(node, url, **fields))
    is_right = await content(node, task) == expected  # pytest would take minutes to show the difference
    assert is_right, "completed with other content"
    return task


async def first_error(node: Node, url: str, **fields: Any) -> str:
    """Return the message of the first failed attempt, and remove the task."""
    task = await wait_for(node, await add(node, url, **fields), messages)
    await node.call("DELETE", f"/tasks/{task['id']}")
    assert task["failures"], task["status"]
    return messages(task)[0]


async def check_all[T](check: Callable[[T], Awaitable[None]], cases: Mapping[str, T]) -> None:
    """Check cases at the same time, because each one mostly waits. Report all that fail, by name."""
    results = await asyncio.gather(*map(check, cases.values()), return_exceptions=True)
    failed = {name: result for name, result in zip(cases, results, strict=True) if result is not None}
    if failed:
        report = "\n".join(f"{name}: {error!r}" for name, error in failed.items())
        raise AssertionError(report) from next(iter(failed.values()))
