"""The flows and speeds in `/status`."""

from ariacluster.protocol.cluster_resources import CLIENTS, INTERNET
from ariacluster_node.peers.status_report import OFFLINE_AFTER_S, Flow, Progress, StatusReport
from ariacluster_node.state.commands import Assign, Pause, Start, Submit
from tests.support.fakes.site import SPEC, FakeSite

A, B = "a" * 16, "b" * 16
M, N = "m" * 8, "n" * 8


async def test_flows_are_counted_apart_and_end_with_a_pause_or_their_node() -> None:
    site = await FakeSite.with_nodes("mn")
    await site.commit(Submit(A, SPEC), Assign(A, 1, M, ""), Start(A, 1), Submit(B, SPEC), Assign(B, 1, N, ""))
    node = site.nodes["m"]
    sender = StatusReport(
        node=M,
        download_speed=100,
        download_tasks={A: 100},
        upload_speed=7,
        tasks={A: Progress(attempt=1, speed=100, upload_speed=7)},
        sent={N: Flow(30, ("content",)), CLIENTS: Flow(5, (A,)), "stranger": Flow(1)},
    )
    node.node_status.update(sender)
    node.node_status.update(StatusReport(node=N, tasks={B: Progress(attempt=1, speed=30)}))

    status = node.cluster_status.status()
    assert (status.download_speed, status.upload_speed, status.lan_speed) == (100, 7, 30)
    assert [(flow.source, flow.target, flow.speed, flow.tasks) for flow in status.flows] == [
        (INTERNET, M, 100, [A]),
        (M, INTERNET, 7, [A]),
        (M, N, 30, [B]),
        (M, CLIENTS, 5, [A]),
    ]
    nodes = node.cluster_status.nodes()
    assert [(one.download_speed, one.lan_receive_speed, one.lan_send_speed) for one in nodes] == [
        (100, 0, 30),
        (0, 30, 0),
    ]

    await site.commit(Pause(A))
    site.clock.advance(OFFLINE_AFTER_S)
    node.node_status.update(sender)
    assert [flow.target for flow in node.cluster_status.status().flows] == [INTERNET, CLIENTS]
