"""The command that a failed test prints plays the same round. The simulations of Raft and of the cluster test that, too."""

import os
import subprocess
from pathlib import Path

import pytest

from .command_line import SIMULATIONS, play


@pytest.mark.slow
@pytest.mark.skipif(os.environ.get("PYTHONHASHSEED") != "0", reason="needs the hash seed of scripts/test")
@pytest.mark.parametrize("name", SIMULATIONS)
def test_printed_command_repeats_the_round_in_another_process(name: str) -> None:
    def fail_with(timeline: str) -> None:
        raise AssertionError(timeline)

    play(name, 4, steps=10)  # An earlier round in the same process must leave no trace.
    with pytest.raises(AssertionError) as failed:
        play(name, 3, steps=20, show=fail_with)
    command = failed.value.__notes__[0].partition("replay:")[2].split()
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=True)
    assert ran.stdout.splitlines()[:-1] == str(failed.value).splitlines()
