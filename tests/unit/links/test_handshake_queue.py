"""The turns of handshakes, in virtual time."""

import asyncio
import random
from collections.abc import Mapping

import pytest

from ariacluster.timing import loop_time
from ariacluster_node.links.handshake_queue import MAX_TURNS, HandshakeQueue
from ariacluster_node.peers.pacing import SLOW_HANDSHAKE_S
from tests.simulations.files.loop import VirtualLoop

SIZE = 20
FIRST = [f"m{number}" for number in range(MAX_TURNS)]


def starts(durations: Mapping[str, float]) -> dict[str, float]:
    """Return when each handshake begins, if all are asked for at once. A key is a member's id, and maybe `@address`."""
    began: dict[str, float] = {}

    async def run() -> None:
        queue, zero = HandshakeQueue(lambda node: (node != "leader", node), lambda: SIZE), loop_time()

        async def shake_hands(name: str) -> None:
            async with queue.turn(name.partition("@")[0]):
                began[name] = loop_time() - zero
                await asyncio.sleep(durations[name])

        await asyncio.gather(*map(shake_hands, durations))

    with asyncio.Runner(loop_factory=lambda: VirtualLoop(random.Random(1))) as runner:
        runner.run(run())
    return began


@pytest.mark.parametrize("handshake_s", [0.01, 0.2])
def test_pause_grows_with_the_time_of_a_handshake(handshake_s: float) -> None:
    began = starts(dict.fromkeys([*FIRST, "next"], handshake_s))
    assert [began[node] for node in FIRST] == pytest.approx([0] * MAX_TURNS, abs=0.01)
    assert began["next"] == pytest.approx(SIZE * handshake_s, rel=0.2)


def test_frozen_members_hold_up_the_others_only_for_the_longest_turn() -> None:
    began = starts(dict.fromkeys([*FIRST, "next"], 3600.0))
    assert began["next"] == pytest.approx(SIZE * SLOW_HANDSHAKE_S, rel=0.01)


def test_leader_overtakes_the_members_that_wait() -> None:
    began = starts(dict.fromkeys([*FIRST, *(f"early{number}" for number in range(10)), "leader"], 0.1))
    assert sum(at < began["leader"] - 1 for at in began.values()) == MAX_TURNS


def test_addresses_of_one_member_share_its_turn() -> None:
    began = starts(dict.fromkeys([*(f"m@{number}" for number in range(10)), "other"], 3600.0))
    assert max(began.values()) < 0.01
