"""Parsers of untrusted input. Each takes any bytes and may only raise our own errors."""

from collections.abc import Callable

from ariacluster.domain import task_validation
from ariacluster.domain.documents.metalink import V3, V4, read_metalink
from ariacluster.domain.documents.torrent import read_torrent
from ariacluster.domain.errors import AriaClusterError, InvalidInput
from ariacluster.protocol import input_file
from ariacluster_node.cluster import peer_messages
from ariacluster_node.cluster.mdns.records import entry_name, from_txt, to_txt
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.raft.transport import messages
from ariacluster_node.state import log_codec
from ariacluster_node.state.commands import Pause, Proposal

Reader = Callable[[bytes], object]


def magnet(data: bytes) -> object:
    return task_validation.validate_task(urls=["magnet:?" + data.decode(errors="surrogateescape")])


def link(data: bytes) -> object:
    return task_validation.validate_task(urls=[data.decode(errors="surrogateescape")])


def links(data: bytes) -> object:
    return input_file.parse(data.decode(errors="replace"))


def raft(data: bytes) -> object:
    try:
        return messages.decode(data)
    except ValueError as error:  # closes the sender's connection
        raise InvalidInput(str(error)) from None


def announcement(data: bytes) -> object:
    """The TXT record of an mDNS announcement, its fields separated by line breaks."""
    txt: dict[bytes, bytes | None] = {}
    for line in data.split(b"\n"):
        key, _, value = line.partition(b"=")
        txt[key] = value
    return from_txt(entry_name(NODE.node_id), txt, NODE.port, NODE.address)


NODE = NodeInfo(node_id="e" * 16, node_name="nas", cluster_name="default", address="192.0.2.1", port=8000, version="1")

READERS: dict[str, Reader] = {
    "torrent": read_torrent,
    "metalink": read_metalink,
    "magnet": magnet,
    "link": link,
    "links": links,
    "proposal": log_codec.decode_proposal,
    "report": peer_messages.decode_report,
    "raft": raft,
    "announcement": announcement,
}

SEEDS: dict[str, list[bytes]] = {
    "torrent": [
        b"d4:infod6:lengthi3e4:name1:a12:piece lengthi4e6:pieces20:" + b"x" * 20 + b"ee",
        b"d4:infod5:filesld6:lengthi3e4:pathl1:b1:ceee4:name1:a12:piece lengthi4e6:pieces20:" + b"x" * 20 + b"ee",
    ],
    "metalink": [
        f'<metalink xmlns="{V4}"><file name="a"><size>3</size><hash type="sha-256">{"0" * 64}</hash>'
        '<url priority="1">http://a.example/</url></file></metalink>'.encode(),
        f'<metalink xmlns="{V3}"><files><file name="a"><resources><url preference="9">ftp://a/b</url></resources></file>'
        "</files></metalink>".encode(),
    ],
    "magnet": [b"xt=urn:btih:" + b"a" * 40 + b"&dn=a&tr=http%3A%2F%2Ft%2F"],
    "link": [b"http://user:pw@host.example:8080/a%20b?c#d", b"ftp://[::1]/x", b"sftp://h/x"],
    "links": [b"http://a.example/1\thttp://b.example/1\n out=x\n header=A: b\n# no\nhttp://c.example/\n"],
    "proposal": [log_codec.encode_proposal(Proposal(id="a", at=1, node="n", commands=(Pause("a" * 16),)))],
    "raft": [
        messages.encode([messages.AppendEntries(3, 2, 1, 2, 0.5, [(b"\0x", 3, 3)]), messages.RequestVote(4, 3, 3)]),
        messages.encode([messages.InstallSnapshot(3, 2, 1, 9, 0, b"snapshot", 0.5), messages.ForwardProposal(1, b"x")]),
    ],
    "announcement": [b"\n".join(key.encode() + b"=" + value for key, value in to_txt(NODE).items())],
    "report": [
        peer_messages.encode(peer_messages.ReportFrame(StatusReport(node="n", tasks={"a": Progress(attempt=1)})))
    ],
}
"""The initial corpus."""


def feed(name: str, data: bytes) -> None:
    """Run the parser. Any exception other than our own errors is a bug."""
    try:
        READERS[name](data)
    except AriaClusterError:
        return
