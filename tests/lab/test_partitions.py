"""Network partitions: behavior on each side, and the state after healing.

The tests share five hosts that all vote, and start and end without a partition. All sides can reach the origin. A
background check asserts that no term has two leaders.
"""

import asyncio
import itertools
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import pytest
import pytest_asyncio

from ariacluster.protocol.routes import STALE
from tests.support.waiting import guard, until

from . import available
from .downloads import ALONE, all_completed, tasks
from .host import Host, LanOrigin
from .lab import Lab
from .networks.steps import has_file

pytestmark = [
    pytest.mark.integration,
    pytest.mark.asyncio(loop_scope="module"),
    available.needed,
]

HOSTS = 5
NODE_TIMEOUT = "5"
"""Seconds, so that a partition outlasts it."""

DECIDES_S = 5.0
"""Seconds until the majority accepts a task. The serial test checks these three limits without regard to the load."""
DETECTS_S = 10.0
"""Seconds until a host notices a partition: three lost pings and a margin."""
ANSWERS_S = 3.0
"""Response time in seconds of a host that has noticed the partition."""

HEALED_S = 20.0
"""Seconds in which the cluster is whole again after a partition."""

SIZE = 3_000_000
RATE = 400_000
"""File size in bytes, and bytes per second: downloads last into the partition."""

WATCH_PERIOD_S = 0.25
FLAPS = 10
FLAP_S = 0.5


@dataclass
class Roles:
    """The leader and the other voters before the partition, and the leaders seen since, by term."""

    leader: Host
    voters: list[Host]
    led: dict[int, set[str]] = field(default_factory=dict)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def grown() -> AsyncIterator[Lab]:
    async with Lab(hosts=HOSTS) as lab:
        await asyncio.gather(
            *(host.start("--node-timeout", NODE_TIMEOUT, "--tag", f"host={host.name}") for host in lab.hosts)
        )
        await lab.alive(lab.hosts)
        yield lab


@asynccontextmanager
async def whole(lab: Lab) -> AsyncIterator[Roles]:
    """Start with a healthy, empty cluster of five voters, and check for one leader per term throughout."""
    try:
        await lab.heal()
        await lab.one_cluster()
        roles = await until(lambda: _roles(lab), "all five vote")
        assert roles
        await asyncio.gather(*(roles.leader.request("DELETE", f"/tasks/{i}") for i in await tasks(roles.leader)))
        async with one_leader_per_term(lab) as roles.led:
            yield roles
    except BaseException:
        await lab.show_logs()
        raise


async def _roles(lab: Lab) -> Roles | None:
    """Return the roles, or None until all nodes agree on the expected ones."""
    known = {tuple((node["name"], node["role"]) for node in await host.get("/nodes")) for host in lab.hosts}
    by_role: dict[str, list[Host]] = {"leader": [], "voter": [], "learner": []}
    for name, role in known.pop():
        by_role[role].append(lab.host(name))
    leaders, voters, learners = by_role.values()
    fit = not known and (len(leaders), len(voters), len(learners)) == (1, 4, 0)
    return Roles(leaders[0], voters) if fit else None


@asynccontextmanager
async def one_leader_per_term(lab: Lab) -> AsyncIterator[dict[int, set[str]]]:
    """Poll all hosts and record those that claim leadership with a quorum, by term."""
    led: defaultdict[int, set[str]] = defaultdict(set)

    async def watch(host: Host) -> None:
        async with host.session() as session:
            while True:
                async with session.get("/status") as response:
                    status = await response.json()
                cluster = status["cluster"]
                if cluster["has_quorum"] and cluster["leader"] == status["node"]:
                    led[cluster["term"]].add(host.name)
                await asyncio.sleep(WATCH_PERIOD_S)

    watching = [asyncio.create_task(watch(host)) for host in lab.hosts]
    try:
        yield led
        assert not any(task.done() for task in watching), "it was watched till the end"
    finally:
        for task in watching:
            task.cancel()
        await asyncio.gather(*watching, return_exceptions=True)
    assert led, "there was a leader"
    assert {term: hosts for term, hosts in led.items() if len(hosts) > 1} == {}


def _all_of(led: dict[int, set[str]]) -> set[str]:
    return {name for names in led.values() for name in names}


async def part(lab: Lab, *sides: Sequence[Host]) -> None:
    """Partition the LAN into these sides."""
    for one, other in itertools.combinations(sides, 2):
        await asyncio.gather(*(lab.cut(a, b) for a in one for b in other))


def task_of(origin: LanOrigin, name: str, *, on: Host | None = None, rate: int = 0) -> dict[str, Any]:
    """Submit a small task, or a slow one with `rate`. It prefers the host `on` but can run elsewhere."""
    size, options = (SIZE, {"rate": rate}) if rate else (100_000, {})
    return {
        "url": origin.url(f"/bytes/{size}/{name}", **options),
        "out": name,
        "options": ALONE,
        "prefer_tags": {"host": on.name} if on else {},
    }


async def submit(host: Host, task: dict[str, Any]) -> str:
    return str((await host.post("/tasks", task))["id"])


async def downloading(lab: Lab, wanted: Host, task_id: str, on: Host) -> None:
    async def runs() -> bool:
        task = (await tasks(wanted))[task_id]
        assert task["node_name"] in (None, on.name)
        return bool(task["status"] == "downloading" and task["completed_bytes"] > 0)

    await until(runs, f"it runs on {on.name}")


async def statuses(*hosts: Host) -> list[Any]:
    """`GET /status` of each."""
    return await asyncio.gather(*(host.get("/status") for host in hosts))


async def read_staleness(host: Host, path: str) -> tuple[int, str | None]:
    """The status of a read, and whether it is marked as stale."""
    async with host.session() as session, session.get(path) as answer:
        await answer.read()
        return answer.status, answer.headers.get(STALE)


async def without_quorum(lab: Lab, hosts: Sequence[Host]) -> None:
    """Check that each host reports the lost quorum, marks reads as stale, and refuses changes of the cluster at once."""

    async def known() -> bool:
        return not any(status["cluster"]["has_quorum"] for status in await statuses(*hosts))

    await until(known, "they know that they have no majority", timeout=DETECTS_S)
    for host in hosts:
        assert await read_staleness(host, "/tasks") == (200, "true")
        assert await read_staleness(host, "/nodes") == (200, "true")
        begun = time.monotonic()
        code, problem = await host.call("PATCH", "/settings", {"max_attempts": 2})
        assert (code, problem["code"]) == (503, "no_quorum"), problem
        assert time.monotonic() - begun < guard(ANSWERS_S)
        assert (await host.status())["problems"], "and what the user can do"


async def the_same_everywhere(
    lab: Lab, origin: LanOrigin, ids: dict[str, str], *, cut_off: Collection[str] = ()
) -> dict[str, Any]:
    """Wait until all hosts agree that exactly these tasks (id by name) are completed, and return them by id.

    The completing host must have the file. A partitioned host may have a second copy, because published files are never
    deleted.
    """

    async def agreed() -> dict[str, Any]:
        tables = await asyncio.gather(*(tasks(host) for host in lab.hosts))
        gists = [{i: (t["status"], t["attempt"], t["node_name"]) for i, t in table.items()} for table in tables]
        done = all(status == "completed" for status, _, _ in gists[0].values())
        return tables[0] if done and all(gist == gists[0] for gist in gists) else {}

    table: dict[str, Any] = await until(agreed, "all have the same table, and all is completed", timeout=HEALED_S)
    assert table.keys() == set(ids.values())
    files = {name: f"/bytes/{table[i]['total_bytes']}/{name}" for name, i in ids.items()}

    async def once() -> bool:
        return all(
            table[i]["node_name"] in (having := _having(lab, name)) and set(having) <= {table[i]["node_name"], *cut_off}
            for name, i in ids.items()
        )

    try:
        await until(once, "each file is there once")
    except TimeoutError:
        where = {name: (_having(lab, name), table[i]["node_name"]) for name, i in ids.items()}
        raise AssertionError(f"files on these hosts, by the table on that one: {where}") from None
    for name, task_id in ids.items():
        file = lab.host(table[task_id]["node_name"]).downloads / name
        assert await asyncio.to_thread(file.read_bytes) == origin.body(files[name]), name
    return table


def _having(lab: Lab, name: str) -> list[str]:
    return [host.name for host in lab.hosts if (host.downloads / name).exists()]


async def test_majority_continues_and_minority_reports_no_quorum(grown: Lab) -> None:
    """The leader and a follower are cut off. Their downloads are reassigned and finish on both sides, but complete once."""
    lab = grown
    origin = await lab.origin()
    async with whole(lab) as was:
        minority = [was.leader, was.voters[0]]
        majority = was.voters[1:]
        ids = {"before": await submit(was.leader, task_of(origin, "before", on=was.leader))}
        ids |= {
            f"runs-{host.name}": await submit(was.leader, task_of(origin, f"runs-{host.name}", on=host, rate=RATE))
            for host in (*minority, majority[0])
        }
        await all_completed(lab, was.leader, [ids["before"]])
        for host in (*minority, majority[0]):
            await downloading(lab, was.leader, ids[f"runs-{host.name}"], host)

        await part(lab, minority, majority)
        names = [f"at-once-{host.name}" for host in minority]
        at_once = [
            asyncio.create_task(host.call("POST", "/tasks", task_of(origin, name)))
            for host, name in zip(minority, names, strict=True)
        ]
        cut_at = time.monotonic()
        ids["accepted"] = await submit(majority[0], task_of(origin, "accepted"))
        assert time.monotonic() - cut_at < guard(DECIDES_S)
        assert await read_staleness(majority[2], "/tasks") == (200, "false")
        await without_quorum(lab, minority)
        # One of them is already in the old leader's log, and the other one on its way there.
        answers = dict(zip(names, await asyncio.gather(*at_once), strict=True))
        assert [code for code, _ in answers.values()] == [202, 202], answers
        assert time.monotonic() - cut_at < guard(DETECTS_S + ANSWERS_S)

        for host in minority:
            await has_file(lab, origin, host, f"runs-{host.name}", SIZE)
            # Now let the reassigned attempt finish. It counts although it finishes later.
            origin.throttle(f"/bytes/{SIZE}/runs-{host.name}", None)
        await all_completed(lab, majority[1], [*ids.values()])
        ids |= {name: task["id"] for name, (_, task) in answers.items()}

        await lab.heal()
        await lab.one_cluster(timeout=HEALED_S)
        table = await the_same_everywhere(lab, origin, ids, cut_off=[host.name for host in minority])
        attempts = {name: table[i]["attempt"] for name, i in ids.items()}
        assert [attempts[f"runs-{host.name}"] for host in minority] == [2, 2], "they were taken over"
        untouched = f"runs-{majority[0].name}"
        assert (attempts["before"], attempts[untouched]) == (1, 1)
        assert origin.served[f"/bytes/{SIZE}/{untouched}"] == SIZE, "no byte was fetched twice"


@pytest.mark.slow
async def test_running_downloads_continue_without_any_quorum(grown: Lab) -> None:
    """Sides of two, two and one hosts: no side has a leader, and each host completes its own downloads."""
    lab = grown
    origin = await lab.origin()
    async with whole(lab) as was:
        one, other = was.voters[2:]
        sides = [[was.leader, was.voters[0]], [one, was.voters[1]], [other]]
        at_work = [was.leader, was.voters[1], other]
        ids = {
            f"goes-on-{host.name}": await submit(other, task_of(origin, f"goes-on-{host.name}", on=host, rate=RATE))
            for host in at_work
        }
        for host in at_work:
            await downloading(lab, other, ids[f"goes-on-{host.name}"], host)

        await part(lab, *sides)
        await without_quorum(lab, lab.hosts)
        for host in at_work:
            await has_file(lab, origin, host, f"goes-on-{host.name}", SIZE)
            await all_completed(lab, host, [ids[f"goes-on-{host.name}"]])
        for host in lab.hosts:
            foreign = [task for task in (await tasks(host)).values() if task["node_name"] != host.name]
            assert {task["status"] for task in foreign} == {"downloading"}, "no node could report more"

        await lab.heal()
        await lab.one_cluster(timeout=HEALED_S)
        table = await the_same_everywhere(lab, origin, ids)
        assert {task["attempt"] for task in table.values()} == {1}
        for host in at_work:
            assert origin.served[f"/bytes/{SIZE}/goes-on-{host.name}"] == SIZE, "no byte was fetched twice"
        ids["after"] = await submit(other, task_of(origin, "after"))
        await the_same_everywhere(lab, origin, ids)


@pytest.mark.parametrize("deaf", ["follower", "leader"])
async def test_one_way_cut_between_leader_and_follower_keeps_the_leader(grown: Lab, deaf: str) -> None:
    """In either direction, the follower falls behind but causes no election."""
    lab = grown
    origin = await lab.origin()
    async with whole(lab) as was:
        follower, *others = was.voters
        speaker, hearer = (was.leader, follower) if deaf == "follower" else (follower, was.leader)
        await lab.cut(speaker, hearer, one_way=True)

        async def noticed() -> bool:
            missed = [[node["name"] for node in s["cluster"]["missing"]] for s in await statuses(was.leader, follower)]
            return missed == [[follower.name], [was.leader.name]]

        await until(noticed, "the two miss each other", timeout=DETECTS_S)
        assert await read_staleness(follower, "/tasks") == (200, "true")
        ids = {}
        for host in (was.leader, *others):
            begun = time.monotonic()
            name = f"past-the-cut-{deaf}-{host.name}"
            ids[name] = await submit(host, task_of(origin, name, on=host))
            assert time.monotonic() - begun < guard(DECIDES_S)
        await all_completed(lab, was.leader, [*ids.values()])
        code, task = await follower.call("POST", "/tasks", task_of(origin, f"alone-{deaf}"))
        assert code == 202, "it reaches a quorum, but no leader"
        ids[f"alone-{deaf}"] = task["id"]

        await lab.heal()
        await lab.one_cluster(timeout=HEALED_S)
        await the_same_everywhere(lab, origin, ids)
        assert _all_of(was.led) == {was.leader.name}


@pytest.mark.serial
async def test_leader_that_cannot_send_is_replaced(grown: Lab) -> None:
    """It still receives from all other nodes."""
    lab = grown
    origin = await lab.origin()
    async with whole(lab) as was:
        others = was.voters
        for host in others:
            await lab.cut(was.leader, host, one_way=True)
        begun = time.monotonic()
        at_once = asyncio.create_task(was.leader.call("POST", "/tasks", task_of(origin, "at-once")))
        ids = {"succeeded": await submit(was.voters[0], task_of(origin, "succeeded"))}
        assert time.monotonic() - begun < guard(DECIDES_S)
        await without_quorum(lab, [was.leader])
        code, task = await at_once
        assert code == 202 and time.monotonic() - begun < guard(DETECTS_S + ANSWERS_S)
        await all_completed(lab, was.voters[1], [*ids.values()])
        ids["at-once"] = task["id"]

        await lab.heal()
        await lab.one_cluster(timeout=HEALED_S)
        await the_same_everywhere(lab, origin, ids, cut_off=[was.leader.name])
        assert _all_of(was.led) - {was.leader.name}, "the leader has changed"


@pytest.mark.slow
async def test_flapping_follower_does_not_disrupt_the_cluster(grown: Lab) -> None:
    """Ten disconnects in ten seconds cause at most one leader change, and every task completes."""
    lab = grown
    origin = await lab.origin()
    async with whole(lab) as was:
        flapping, others = was.voters[0], [was.leader, *was.voters[1:]]
        ids: dict[str, str] = {}
        noticed = 0
        for number in range(FLAPS):
            await part(lab, [flapping], others)
            await asyncio.sleep(FLAP_S)
            name = f"meanwhile-{number}"
            # Each task is pinned to a host. Otherwise a slow reconnect would cause a takeover, and the task would run twice.
            pinned = task_of(origin, name) | {"tags": {"host": lab.hosts[number % HOSTS].name}}
            ids[name] = await submit(others[number % len(others)], pinned)
            noticed += await read_staleness(flapping, "/tasks") == (200, "true")
            await lab.heal()
            await asyncio.sleep(FLAP_S)
        await lab.one_cluster(timeout=HEALED_S)
        await the_same_everywhere(lab, origin, ids)
        assert noticed, "it was cut off for long enough to miss the leader"
        assert len(was.led) <= 2, "leaders by term"
