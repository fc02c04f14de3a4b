"""Sample API resources, for tests of code that only displays them."""

from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from ariacluster.protocol.cluster_resources import HistoryEntry, NamedId, NodeResource
from ariacluster.protocol.task_resources import LocationResource, TaskResource

START = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


def task_id(number: int) -> str:
    """Return an id that starts with `number` in eight digits."""
    return f"{number:08x}{number * 2654435761 % 2**32:08x}"


def task(number: int, **changes: Any) -> TaskResource:
    """A pending task; its id is derived from `number`."""
    fresh = TaskResource(
        id=task_id(number),
        url=f"http://origin.example/file-{number}.bin",
        urls=[f"http://origin.example/file-{number}.bin"],
        name=f"file-{number}.bin",
        status="pending",
        priority="normal",
        node_id=None,
        node_name=None,
        aria2_gid=task_id(number),
        out=None,
        dir="",
        options={},
        checksum=None,
        tags={},
        prefer_tags={},
        node=None,
        progress=0.0,
        completed_bytes=0,
        total_bytes=0,
        download_speed=0,
        connections=0,
        error_message=None,
        attempt=0,
        max_attempts=5,
        reason="waiting for a node with a free slot",
        failures=[],
        files=[],
        result=None,
        created_at=START + timedelta(seconds=number),
        updated_at=START + timedelta(seconds=number),
    )
    return msgspec.structs.replace(fresh, **changes)


def running(done: int, total: int, *, node: str = "alpha", speed: int = 1_000_000) -> dict[str, Any]:
    """Return the fields of a running download."""
    return {
        "status": "downloading",
        "node_id": f"id-{node}",
        "node_name": node,
        "attempt": 1,
        "completed_bytes": done,
        "total_bytes": total,
        "progress": round(100 * done / total, 2) if total else 0.0,
        "download_speed": speed,
        "connections": 4,
        "reason": "the fewest downloads",
    }


def completed(total: int, *, node: str = "alpha", path: str = "file.bin") -> dict[str, Any]:
    location = LocationResource(node=NamedId(f"id-{node}", node), path=f"/srv/downloads/{path}")
    stored = {"locations": [location], "stored_bytes": total}
    return (
        running(total, total, node=node, speed=0)
        | stored
        | {"status": "completed", "progress": 100.0, "connections": 0, "reason_code": "placement.chosen"}
    )


def failed(message: str, *, node: str = "alpha") -> dict[str, Any]:
    return running(0, 0, node=node, speed=0) | {"status": "failed", "error_message": message, "reason": message}


def happened(seq: int, text: str, **changes: Any) -> HistoryEntry:
    """Return a history entry. Entries are one minute apart."""
    entry = HistoryEntry(seq=seq, at=START + timedelta(minutes=seq), kind="task_completed", text=text)
    return msgspec.structs.replace(entry, **changes)


def node(name: str, **changes: Any) -> NodeResource:
    """An idle voter."""
    fresh = NodeResource(
        id=f"id-{name}",
        name=name,
        address="192.0.2.7",
        port=8000,
        status="online",
        role="voter",
        tags={},
        total_slots=5,
        used_slots=0,
        download_speed=0,
        upload_speed=0,
        disk_free=812_000_000_000,
        disk_total=2_000_000_000_000,
        cpu_usage=7.0,
        memory_usage=41.0,
        uptime=93_784.0,
        version="0.1.0",
        aria2_version="1.37.0",
        problem="",
        last_seen=datetime.now(UTC),
        download_folder="/srv/downloads",
    )
    return msgspec.structs.replace(fresh, **changes)
