"""Thousands of unusual but valid tasks: nothing raises, and the state is the same on every Python version."""

import sys
from pathlib import Path

import msgspec
import pytest

from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.state_machine import apply
from tests.support import pythons
from tests.support.models import replay
from tests.support.models.invariants import derived
from tests.support.models.odd_tasks import log_of

TASKS = 1_500


@pytest.fixture(scope="module")
def log() -> list[bytes]:
    return log_of(TASKS, events=4, seed=1)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_odd_tasks_give_the_same_state_on_every_python(
    log: list[bytes], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    path = tmp_path / "log"
    path.write_bytes(msgspec.msgpack.encode(log))
    cache = request.config.cache
    others, problems = pythons.others(cache.mkdir("pythons") if cache else tmp_path)
    running = [(python, python.run(Path(replay.__file__), str(path))) for python in others]
    digests = replay.replay(log)
    for python, process in running:
        text, problem = process.communicate()
        assert process.returncode == 0, f"Python {python.version}: {problem}"
        assert msgspec.json.decode(text) == digests, (
            f"Python {python.version} gives a different state than {sys.version}"
        )
    if not others:
        pytest.skip(f"only one Python version to compare: {'; '.join(problems) or 'no other is installed'}")


@pytest.mark.slow
def test_incremental_index_equals_rebuilt_index(log: list[bytes]) -> None:
    state = ClusterState()
    for entry in log:
        apply(state, log_codec.decode_proposal(entry))
    assert len(state.tasks) > TASKS / 2
    again = log_codec.decode_snapshot(log_codec.encode_snapshot(snapshot.take(state)))
    assert derived(again) == derived(state)
