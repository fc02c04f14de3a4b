"""The event loop side of consensus when the state machine can't apply an entry."""

import asyncio
import socket
from pathlib import Path

import pytest

from ariacluster.domain.errors import UnsupportedCommand
from ariacluster_node.raft.consensus import PySyncObjConsensus
from ariacluster_node.raft.thread import LoopBridge, RaftConfig
from tests.support.raft.certificates import tls_of
from tests.support.raft.ledger import Ledger


@pytest.mark.parametrize(
    ("error", "ends"),
    [(MemoryError(), True), (UnsupportedCommand("Update this node."), True), (RuntimeError("a bug"), False)],
)
async def test_node_exits_if_only_it_cannot_apply_an_entry(error: Exception, ends: bool, tmp_path: Path) -> None:
    class Machine(Ledger):
        def apply(self, index: int, payload: bytes) -> None:
            raise error

    reasons: list[str] = []
    with socket.socket() as listen:
        config = RaftConfig(
            me="a", listen=listen, cluster_id="c", tls=tls_of("a", "a"), addresses={}, bootstrap=True, folder=tmp_path
        )
        consensus = PySyncObjConsensus(Machine(), config, on_failure=reasons.append)
        consensus._inbox = LoopBridge(asyncio.get_running_loop())
        consensus.on_entry(1, b"")
    assert len(reasons) == ends
    assert all(reasons), "it must say why"
    assert consensus.status().applied == (0 if ends else 1)
