"""The state of the cluster that every page shows, and its problems, the worst first."""

import re
from collections.abc import Iterable, Mapping
from itertools import chain, repeat
from typing import Any

from ariacluster.domain.causes import Cause, cause_of, quoted_cause
from ariacluster.messages import Values, message, message_or_text
from ariacluster.protocol.cluster_resources import INTERNET, FlowResource, NodeResource, StatusResource
from ariacluster.protocol.codes import WaitingResource
from ariacluster_ui.presenters.logins import refusal_in

WAITING = ("pending", "queued")
"""The statuses that the summary counts as waiting."""

WITHOUT_BANNER = (Cause.BACKING_OFF, Cause.NEEDS_ATTENTION)
"""The problems that get no banner, because the rows of the waiting downloads or a link in the header already show them."""

WRONG_SETTINGS = {
    Cause.NO_DEFAULT_TARGET: "deliver_to",
    Cause.NO_RULE_TARGET: "delivery_rules",
    Cause.NOTIFICATION_FAILED: "notify",
}
"""The setting that the user may have to correct, for each problem about one."""

JOIN_PROBLEMS = (Cause.NOT_JOINED, Cause.REMOVED, Cause.NEEDS_INVITATION, Cause.WRONG_SECRET)
"""The problems that get a Join button: there is another cluster, or this node was removed from its own."""

MAX_NEWCOMERS = 5
"""The most newcomers that the dashboard names. Anybody on the network can add to that list."""

_COMMAND = re.compile(r"`((?:ariacluster|New-NetFirewallRule) [\w .:=,'-]+|sudo (?:ufw|firewall-cmd) [\w ,/=&-]+)`")
"""Matches a command in the text of a problem that the banner offers to copy."""


def summary(status: StatusResource, nodes: Mapping[str, NodeResource]) -> dict[str, Any]:
    """Return the totals and problems of the cluster, which every page shows."""
    online = [node for node in nodes.values() if node.status != "offline"]
    counts = status.tasks_by_status
    leader = status.cluster.leader
    return {
        "node": {"id": status.node.id, "name": status.node.name},
        "version": status.version,
        "cluster": status.cluster.name,
        "private": status.cluster.private,
        "away": Cause.AWAY_FROM_HOME in map(cause_of, status.problem_codes),
        "mode": status.cluster.mode,
        "access_version": status.cluster.access_version,
        "leader": {"id": leader.id, "name": leader.name} if leader else None,
        "alone": status.cluster.works_alone,
        "nodes_online": len(online),
        "nodes_total": len(nodes),
        "removed_names": {node.id: node.name for node in status.cluster.removed},
        "down": status.download_speed,
        "up": status.upload_speed,
        "lan": status.lan_speed,
        "tasks_total": status.total_tasks,
        "tasks_by_status": counts,
        "needs_attention": status.needs_attention,
        "attention_by_kind": status.attention_by_kind,
        "tasks_waiting": sum(counts.get(state, 0) for state in WAITING),
        "slots_used": status.used_slots,
        "slots_total": status.total_slots,
        "speed_limit": status.speed_limit,
        "slow_mode": status.slow_mode,
        "problems": problems(status, nodes),
    }


def flow_rows(flows: Iterable[FlowResource]) -> dict[str, dict[str, Any]]:
    """Return the arrows of the map, each under a short key that stays the same while its flow lasts.

    The tasks are sorted, so that a row doesn't change whenever one of them overtakes another.
    """
    return {
        f"{flow.source}>{flow.target}".replace(INTERNET, ""): {
            "source": flow.source,
            "target": flow.target,
            "speed": flow.speed,
            "tasks": sorted(flow.tasks),
        }
        for flow in flows
    }


def waiting(status: StatusResource) -> dict[str, Any]:
    """Return the name of a node that has no cluster yet, and its `reasons` as messages."""
    return {"node": status.node.name, "reasons": [problem["text"] for problem in problems(status, {})]}


def codes(resource: WaitingResource) -> dict[str, Any] | None:
    """Return who waits to be allowed in, and the code with which this node can join its `hosts`; None if there is neither."""
    own_code = resource.code if resource.hosts else ""
    if not (resource.newcomers or own_code):
        return None
    return {
        "newcomers": [f"{newcomer.name} ({newcomer.address})" for newcomer in resource.newcomers[:MAX_NEWCOMERS]],
        "count": len(resource.newcomers),
        "own_code": own_code,
        "hosts": resource.hosts[:MAX_NEWCOMERS],
        "has_losses": resource.has_losses,
    }


def problems(status: StatusResource, nodes: Mapping[str, NodeResource]) -> list[dict[str, Any]]:
    """Return the problems that need the user, as rows for the banner. It shows the first one, and the others on request.

    Every row has these keys:
        text: The problem, as a message for the browser to translate.
        tone: `warn` or `plain`.
        icon: The name of an icon.
        to: The path of a page with details, or None.

    Some rows also have these:
        name: The part of the text that is printed in bold.
        commands: The parts of the text that the user can copy.
        full_disk: The id of the node that lacks disk space.
        setting: The name of the setting that is wrong.
        remove: The id and name of a node that may never come back, so that the banner offers to remove it.
        join: True if joining a cluster may solve the problem.
    """
    # A problem without a code gets an empty one, so that its English text is shown.
    codes = chain(zip(status.problem_codes, status.problem_values, strict=False), repeat(("", Values())))
    found = [
        _reported(text, code, values, nodes)
        for text, (code, values) in zip(status.problems, codes, strict=False)
        if cause_of(code) not in WITHOUT_BANNER
    ]
    if found and (status.cluster.works_alone or status.cluster.private):
        # The page of the nodes shows who is missing, and can remove a node that the user knows to be dead.
        to = "/nodes" if status.cluster.missing and not status.cluster.private else None
        found[0] |= {"tone": "plain", "icon": "info", "name": "", "to": to}
    if found and status.problem_codes and cause_of(status.problem_codes[0]) is Cause.MAJORITY_GONE:
        gone = next((nodes[node.id] for node in status.cluster.missing if node.id in nodes), None)
        if gone:
            found[0] |= _removal(status.problem_values[0], gone)
    # A missing path goes first, because it is the reason why a node works alone, and only it says what to do.
    return sorted(found, key=lambda problem: cause_of(problem["text"]) is not Cause.NO_PATH)


def _removal(values: Values, node: NodeResource) -> dict[str, Any]:
    """Return the keys of a problem's row that offer to remove a node in a dialog, instead of with a command."""
    text = message("problem.gone_for_good", reason=values["reason"], node=node.name)
    return {"text": text, "commands": [], "remove": {"id": node.id, "name": node.name}}


def _reported(text: str, code: str, values: Values, nodes: Mapping[str, NodeResource]) -> dict[str, Any]:
    """Return the banner's row for one problem that the node reports. If the text begins with a node's name, it links there."""
    problem: dict[str, Any] = {
        "tone": "warn",
        "icon": "triangle-alert",
        "text": message_or_text(code, values, text.replace("`", "")),
        "to": None,
    }
    if refusal := refusal_in(problem["text"]):
        return problem | {"text": refusal, "setting": "logins"}
    if commands := _COMMAND.findall(text):
        problem["commands"] = commands
    cause = cause_of(code)
    if cause is Cause.NO_PATH:
        return problem | {"icon": "unplug", "to": "/nodes"}
    if cause in WRONG_SETTINGS:
        return problem | {"setting": WRONG_SETTINGS[cause]}
    if cause in JOIN_PROBLEMS:
        problem["join"] = True
    if cause in (Cause.NODE_OFFLINE, Cause.NODE_GONE):
        problem |= {"icon": "cloud-off", "to": "/nodes"}
    if cause is Cause.NODE_GONE:
        namesakes = [node for node in nodes.values() if node.name == values["node"] and node.status == "offline"]
        if len(namesakes) == 1:
            problem |= _removal(values, namesakes[0])
    matches = [node for node in nodes.values() if text.startswith(f"{node.name} ")]
    if matches:
        node = max(matches, key=lambda node: len(node.name))
        problem |= {"name": node.name, "to": f"/nodes/{node.id}"}
        if Cause.DISK_FULL in (cause, quoted_cause(values.get("problem"))):
            problem["full_disk"] = node.id
    return problem
