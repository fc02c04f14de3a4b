"""Find the problems of the cluster that `/status` lists, such as a lost majority, offline nodes and full disks.

A problem is a message (`ariacluster/messages`): a code with values, which the CLI and the web app turn into a sentence.
"""

import shlex
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from itertools import takewhile

from ariacluster.domain.event_kinds import LATE_KINDS, Kind
from ariacluster.domain.member import Member
from ariacluster.domain.task import Trouble
from ariacluster.messages import message, message_or_text, split
from ariacluster.protocol.cluster_resources import (
    ClusterResource,
    NamedId,
    NodeResource,
)
from ariacluster.units import format_size, format_wait
from ariacluster_node.cluster.bootstrap import Bootstrap
from ariacluster_node.cluster.clock import ClusterClock, describe_error
from ariacluster_node.cluster.cluster_choice import best_informed, join_advice, moves_into, waits_for_code
from ariacluster_node.cluster.discovered_nodes import DiscoveredNodes
from ariacluster_node.cluster.home_networks import HomeNetworks
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.node_liveness import OUT_OF_FILES, NodeStatuses
from ariacluster_node.cluster.status.reachability import Reachability
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.peers.status_report import OFFLINE_AFTER_S, RECONNECT_S, NodeView
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.origin_servers import hold_reason
from ariacluster_node.state.replica import Replica

MAX_LISTED_ORIGINS = 5
"""The status names at most this many servers that asked for fewer requests, and only counts the rest."""

ELECTION_NEWS_MS = 60_000
"""For how long the message about an offline leader also tells of the election. After that, only the history has it."""

LONG_GONE_MS = 2 * 3_600_000
"""For how long a node must be offline until the status suggests removing it. Restarts, updates and repairs take less."""


@dataclass(eq=False)
class ClusterProblems:
    """Lists what is wrong in the cluster, as far as this node knows, with advice on what to do."""

    replica: Replica
    node_status: NodeStatuses
    reachability: Reachability
    local_node: LocalNode
    discovered: DiscoveredNodes
    home_networks: HomeNetworks
    bootstrap: Bootstrap
    clock: ClusterClock
    task_problems: Callable[[], list[str]]
    """Returns the problems with settings and copies, which packages above this one find."""
    takeover_waits: Callable[[str], list[float | None]]
    """Returns the seconds until each task of an offline node goes on elsewhere, or None for a task without a successor."""

    def find(
        self,
        cluster: ClusterResource,
        other_clusters: Sequence[tuple[NodeInfo, ...]],
        online: list[NodeResource],
        troubles: dict[Trouble, int],
    ) -> list[str]:
        """Return a message for each problem, beginning with those of the whole cluster.

        Args:
            cluster: The description of this node's cluster.
            other_clusters: The nodes of each other cluster on the LAN that has the same name.
            online: The members that are online.
            troubles: The number of downloads that need the user's attention, by reason.
        """
        return [
            *self._cluster_problems(cluster, other_clusters),
            *self._node_problems(online),
            *self.task_problems(),
            *_attention_problems(troubles),
            *self._throttled_servers(),
        ]

    def _cluster_problems(self, cluster: ClusterResource, other_clusters: Sequence[tuple[NodeInfo, ...]]) -> list[str]:
        """Return the problems with membership: this node is cut off, members are missing, or a second cluster exists."""
        if self.home_networks.private:  # A laptop away from home expects no other members, so none counts as missing.
            problems = [message("cluster.private" if self.home_networks.has_network else "cluster.no_network")]
        elif waiting := self.bootstrap.waiting_for or self.replica.exclusion or self.replica.divergence():
            problems = [waiting]
        elif self.node_status.is_out_of_files:  # Then this node can't tell whether the others run.
            problems = []
        else:
            problems = self._standalone_problems(cluster, other_clusters) or self._offline_problems(cluster)
        if not self.node_status.is_out_of_files:
            problems += self.reachability.problems()
        if self.discovered.duplicate_ids:
            problems.append(message("cluster.duplicate_id", addresses=list(self.discovered.duplicate_ids)))
        if self.local_node.membership is None:
            # Don't list other clusters: for a node without a cluster, the first problem already says what it waits for.
            return problems
        own = self.local_node.announcement()
        for cluster_nodes in other_clusters:
            other = best_informed(cluster_nodes)
            if own.standalone and not moves_into(own, other):
                # The other cluster can't join until this one has a majority again. The first problem says how to get one.
                continue
            if waits_for_code(own, other):
                continue  # That is no problem: one side shows its code, and the other who is waiting.
            names = sorted(info.node_name for info in cluster_nodes)
            problems.append(message("cluster.other", nodes=names, advice=join_advice(own, other)))
        return problems

    def _standalone_problems(
        self, cluster: ClusterResource, other_clusters: Sequence[tuple[NodeInfo, ...]]
    ) -> list[str]:
        """Return the message that this node works without a majority, and how to recover. Empty if there is a majority."""
        quorum_lost = self.replica.quorum_lost()
        if not (quorum_lost or cluster.standalone):
            return []
        if cut_off := self.reachability.cut_off_reason():
            # The missing nodes run, so a recovery would split the cluster. The next problem says how to reach them.
            return [message("cluster.standalone", reason=cut_off, node=self.local_node.member.name)]
        reason = quorum_lost or "cluster.no_majority_some"
        alone = message("cluster.standalone", reason=reason, node=self.local_node.member.name)
        names = [node.name for node in cluster.missing] if quorum_lost or not cluster.voters else []
        moved = {node.node_id for nodes in other_clusters for node in nodes}
        # A node that has moved to another cluster is not dead, so don't advise the user to remove it.
        if not names or all(node.id in moved for node in cluster.missing):
            return [alone]
        # A node that doesn't know the missing members can't tell for how long they are gone, and offers no other way out.
        members = self.replica.state.members
        if not all(self._is_long_gone(members[node.id]) for node in cluster.missing if node.id in members):
            return [alone]
        command = removal_command(self.replica.state, cluster.missing[0])
        return [message("cluster.recover_hint", reason=alone, nodes=names, n=len(names), command=command)]

    def _offline_problems(self, cluster: ClusterResource) -> list[str]:
        """Return one message about the nodes that are offline, and how the cluster goes on. Empty if there are none."""
        # Reports come through the leader, so nodes look offline during an election and for a moment after it.
        if not cluster.leader:
            return []
        dropouts = self.node_status.dropouts()
        silent = [view for view in self.reachability.views() if self._is_silent(view, dropouts)]
        if gone := [view.member for view in silent if view.absence == "offline"]:
            offline = message("cluster.offline", nodes=sorted(member.name for member in gone), n=len(gone))
            return [self._with_removal_hint(self._with_failover(offline, gone), gone)]
        # A machine that sleeps or has stopped is no problem, except while downloads wait for it.
        for view in silent:
            if not view.is_unreachable and self.replica.state.load_of(view.member.id):
                absent = message("cluster.absent", node=view.member.name, status=f"absence.{view.absence}")
                return [self._with_failover(absent, [view.member])]
        return []

    def _is_silent(self, view: NodeView, dropouts: Collection[str]) -> bool:
        """Return whether another member has been silent for longer than it would need to reconnect."""
        if view.online or view.member.id == self.replica.node_id:
            return False
        needed_s = RECONNECT_S if view.member.id in dropouts else OFFLINE_AFTER_S
        return bool(view.member.lost_since) or (view.silent_for or 0.0) >= needed_s

    def _with_failover(self, problem: str, gone: list[Member]) -> str:
        """Add to the message who leads instead of these nodes, and what happens to their downloads."""
        if election := self._recent_election(gone):
            problem = message("cluster.offline_elected", reason=problem, election=election)
        state = self.replica.state
        waits = [wait for member in gone if state.load_of(member.id) for wait in self.takeover_waits(member.id)]
        if promised := [wait for wait in waits if wait is not None]:
            first, last = format_wait(min(promised)), format_wait(max(promised))
            code = "cluster.offline_waiting" if first == last else "cluster.offline_waiting_up_to"
            return message(code, reason=problem, n=len(promised), time=last)
        if waits:
            return message("cluster.offline_no_successor", reason=problem, n=len(waits))
        gone_ids = {member.id for member in gone}
        running = (task for node in state.members.keys() - gone_ids for task in state.assigned_to(node))
        has_moved = any(not gone_ids.isdisjoint(task.spare_nodes) for task in running)
        return message("cluster.offline_moved", reason=problem) if has_moved else problem

    def _recent_election(self, gone: list[Member]) -> str:
        """Return the message about the latest election, if that has just replaced one of these nodes; else an empty string."""
        since = self.clock.now() - ELECTION_NEWS_MS
        on_time = (entry for entry in reversed(self.replica.state.history.entries) if entry.kind not in LATE_KINDS)
        recent = takewhile(lambda entry: entry.at > since, on_time)
        election = next((entry.detail for entry in recent if entry.kind is Kind.LEADER_ELECTED), "")
        _, values = split(election)
        return election if any(member.name == values.get("predecessor") for member in gone) else ""

    def _with_removal_hint(self, problem: str, gone: list[Member]) -> str:
        """Add the command that removes a dead node to the message, if a node has been gone for long."""
        lost = next(filter(self._is_long_gone, gone), None)
        if lost is None:
            return problem
        command = removal_command(self.replica.state, NamedId(lost.id, lost.name))
        return message("cluster.offline_for_good", reason=problem, node=lost.name, command=command)

    def _is_long_gone(self, member: Member) -> bool:
        return 0 < member.lost_since <= self.clock.now() - LONG_GONE_MS

    def _node_problems(self, online: list[NodeResource]) -> list[str]:
        """Return the problems of single nodes, such as little disk space, a wrong clock or differing versions."""
        problems = [
            message(
                "cluster.node_problem",
                node=node.name,
                problem=message_or_text(node.problem_code, node.problem_values, node.problem),
            )
            for node in online
            if node.problem
        ]
        online_ids = {node.id for node in online}
        problems += [
            message("cluster.node_problem", node=view.member.name, problem=OUT_OF_FILES)
            for view in self.node_status.views()
            if view.member.id not in online_ids and view.report and view.report.problem == OUT_OF_FILES
        ]
        for node in online:
            report = self.node_status.view(node.id).report
            if report and report.undeleted:
                problems.append(message("copy.undeleted", node=node.name, error=report.undeleted))
            if report and report.cache_problem:
                problems.append(message("hf_cache.problem", node=node.name, error=report.cache_problem))
            if report and report.notify_problem:
                problems.append(report.notify_problem)
        min_free = self.replica.state.settings.min_free
        problems += [
            message(
                "cluster.min_free_own_disk" if node.disks else "cluster.min_free",
                node=node.name,
                free=format_size(node.disk_free),
                size=format_size(min_free),
            )
            for node in online
            if node.disk_total and node.disk_free < min_free and not node.problem and not node.drained_at_start
        ]
        wrong_clocks = self.clock.wrong_clocks(self.local_node.member.id)
        problems += [describe_error(node.name, ahead) for node in online if (ahead := wrong_clocks.get(node.id))]
        versions = sorted({node.version for node in online})
        if len(versions) > 1:
            problems.append(message("cluster.versions", versions=versions))
        return problems

    def _throttled_servers(self) -> list[str]:
        """Return a message for each origin server that has asked for fewer requests, and that downloads still wait for."""
        now = self.clock.now()
        held = sorted((hold.until, name, hold) for name, hold in self.replica.state.holds.items() if hold.until > now)
        messages = [hold_reason(name, hold, now) for _, name, hold in held[:MAX_LISTED_ORIGINS]]
        if unlisted := len(held) - len(messages):
            messages.append(message("cluster.more_throttled", n=unlisted))
        return messages


def removal_command(state: ClusterState, gone: NamedId | None) -> str:
    """Return the shell command that removes the dead node `gone`, and recovers the cluster if it has no majority.

    If `gone` is None or not in the state, the command only recovers. A node that has never received the log knows no members.
    """
    if gone is None or gone.id not in state.members:
        return "ariacluster cluster recover"
    is_name_shared = sum(member.name == gone.name for member in state.members.values()) > 1
    return f"ariacluster node rm {gone.id if is_name_shared else shlex.quote(gone.name)}"


def _attention_problems(troubles: dict[Trouble, int]) -> list[str]:
    """Return one message that counts the downloads that need attention, with the command to go on. Empty if there are none."""
    if not troubles:
        return []
    kinds = [message(f"attention.kind.{trouble}", n=count) for trouble, count in troubles.items()]
    action = "resume" if troubles.keys() == {Trouble.HELD} else "retry"
    command = f"ariacluster {action} --status attention"
    return [message("attention.count", n=sum(troubles.values()), kinds=kinds, command=command)]
