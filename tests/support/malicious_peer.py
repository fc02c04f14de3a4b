"""An attacker that connects to a node and sends invalid data."""

import os
from collections.abc import Callable
from pathlib import Path

import msgspec

from ariacluster_node.raft.transport.connection import Hello
from tests.support.raft.wire import CLUSTER_ID, Deaf, Lan, Node, framed


class Mallory:
    """Dials `target` by hand, as the member `name`."""

    def __init__(self, lan: Lan, target: Node, name: str = "m", host: str = "10.0.0.66") -> None:
        self.lan = lan
        self.captured = Deaf()
        lan.network.names[host] = name
        end = lan.network.connect(host, target.address, self.captured)
        assert end is not None
        self.end = end

    def send_raw(self, data: bytes) -> None:
        self.end.write(data)
        self.lan.network.run()

    def enter(self) -> None:
        """Complete the handshake."""
        self.frame(msgspec.msgpack.encode(Hello(1, CLUSTER_ID, 0)))
        self.frame(b"")

    def frame(self, content: bytes) -> None:
        self.send_raw(framed(content))

    @property
    def is_out(self) -> bool:
        return self.captured.is_lost


class Bomb:
    """Leaves a marker when unpickled."""

    def __init__(self, mark: Path) -> None:
        self.mark = mark

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return os.mkdir, (str(self.mark),)
