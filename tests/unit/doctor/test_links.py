from typing import Any

from ariacluster.protocol.cluster_resources import NamedId, RouteResource
from ariacluster_node.doctor.links import evaluate_links
from ariacluster_node.doctor.other_nodes import ClusterFields, MemberFields, StatusFields, evaluate_cluster

ME, NAS = NamedId("me", "me"), NamedId("nas", "nas")


def member(name: str, *routes: RouteResource, **fields: Any) -> MemberFields:
    return MemberFields(id=name, name=name, port=8000, ui_port=8080, reached_by=list(routes), **fields)


def test_only_the_own_links_count_as_reached() -> None:
    usual = RouteResource(nodes=[], network="lan")
    members = [
        member("me", usual),
        member("nas", usual),
        member("blocked", RouteResource(nodes=[ME], network="none"), usual),
        member("far", RouteResource(nodes=[ME], network="vpn", address="100.64.0.2")),
        member("laptop", offline_reason="asleep"),
    ]
    assert [(finding.state, finding.message) for finding in evaluate_links("me", members)] == [
        ("ok", "Reached: nas."),
        ("ok", "Reached far through a VPN at 100.64.0.2."),
        ("ok", "laptop is asleep."),
    ]


def test_own_firewall_is_no_failure_but_browsers_need_a_port() -> None:
    [finding] = evaluate_links("me", [member("me", RouteResource(nodes=[NAS], network="lan", call_back=True))])
    assert finding.state == "ok" and "`sudo ufw allow 8000,8080/tcp`" in finding.message


def test_missing_path_is_a_problem_in_the_words_of_the_status() -> None:
    cluster = ClusterFields(id="c", leader=ME, has_quorum=True)
    status = StatusFields(node=ME, cluster=cluster, problems=["No path."], problem_codes=["path.missing"])
    assert [(finding.state, finding.message) for finding in evaluate_cluster(status)] == [("problem", "No path.")]
