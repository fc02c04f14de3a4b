"""Mutations that each take one safeguard out of a function of the node. The simulation must notice all of them."""

from ariacluster_node.cluster import voter_selection
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.voter_changes import VoterChanges
from ariacluster_node.raft import voter_configuration
from ariacluster_node.raft.node_base import RaftBase
from ariacluster_node.scheduler import decisions, takeover
from ariacluster_node.standalone import ownership
from ariacluster_node.standalone.hand_over import _local_commands, _removal_commands, _with_sync
from ariacluster_node.standalone.mode_switch import Standalone
from ariacluster_node.state import keepers
from ariacluster_node.state.handlers import merge_handlers
from ariacluster_node.worker.worker import Worker
from tests.simulations.files.mutations import Mutation

MUTATIONS = {
    "majority": Mutation(
        voter_configuration.majority,
        "return ",
        "return 1 or ",
        "two leaders|logs differ",
        "sssss split wait add add split wait add add",
    ),
    "one-voter-of-two": Mutation(voter_selection.voter_count, "return 1", "return nodes", "2 voters instead", "sl add"),
    "vote-on-server": Mutation(
        voter_selection._single_voter, "_ABSENCE[peer.machine], ", "", "not on the server", "ls add"
    ),
    "crashed-voters-count": Mutation(
        voter_selection._wanted_count, "min(crashed, present - 1)", "0", "a crash has shrunk", "sss crash wait"
    ),
    "one-vote-without-path": Mutation(
        voter_selection._bar_one_of_each_pair,
        "barred.add",
        "allowed.add",
        "both vote",
        "sss firewall:a firewall:b outlast",
    ),
    "short-outage": Mutation(
        voter_selection.with_paths, " if path.is_lasting", "", "a short outage", "sss firewall:b firewall:c outlast"
    ),
    "voters-before-learners": Mutation(
        voter_selection._bar_one_of_each_pair,
        "return not peer.voter",
        "return peer.voter",
        "a learner",
        "sssl firewall:c firewall:d outlast",
    ),
    "lead-follows-paths": Mutation(
        voter_selection.next_voter_change,
        "_better_leader([peer for peer in chosen if not peer.is_out_of_files], leader)",
        "None",
        "the leader cuts off",
        "sssl firewall:a firewall:d outlast",
    ),
    "raft-path-of-learners": Mutation(
        RaftBase._update_connections,
        " or len(voters) <= 1",
        "",
        "both vote|keep changing",
        "sss close_raft:b close_raft:c outlast",
    ),
    "no-vote-away": Mutation(
        VoterChanges._assess, "and member.away", "and False", "away votes", "ssl travel:c outlast"
    ),
    "unheard-node": Mutation(
        Standalone._unheard_for,
        "loop_time() - self._unheard_since",
        "0.0",
        "nor works on its own",
        "sl close_api:a close_api:b outlast add:b wait wait",
    ),
    "release-vote": Mutation(
        VoterChanges.release_vote, "if status is None", "if True", "last machine has no leader", "sss leave_in_turn"
    ),
    "silent-sleep": Mutation(
        VoterChanges._assess,
        "machine=member.machine if member else ",
        "machine=",
        "last machine has no leader",
        "sll sleep:b wait sleep:c lead:a",
    ),
    "register-after-sleep": Mutation(
        LocalNode.set_suspending, "= is_suspending", "= True", "1 voters instead", "sdl suspend:c"
    ),
    "standalone": Mutation(
        Standalone.run, "await self._begin()", "pass", "a download was refused", "sl crash:a add:b wait wait"
    ),
    "local-scheduler": Mutation(
        decisions.decide_alone, "MAX_COMMANDS", "0", "is stuck on", "sl crash:a wait add:b wait wait wait"
    ),
    "gap-memory": Mutation(
        takeover._is_expected_back, " or node.recent_gap_s > 0", "", "a further gap has moved", "sss flap:c"
    ),
    "announced-restart": Mutation(
        takeover._is_expected_back,
        "return has_stopped or ",
        "return ",
        "an announced restart",
        "sss add:a add:a add:a add:a moment stop:c wait",
    ),
    "journal": Mutation(
        Standalone.apply, "await self._save()", "pass", "download is lost", "sl cut:b wait add:b add:b crash:b"
    ),
    "own-tasks-only": Mutation(
        ownership.belongs_to,
        "return ",
        "return True or ",
        "a minority has taken over",
        "sl add:a pause:a cut:b wait resume:b wait",
    ),
    "repeated-pause": Mutation(
        _local_commands,
        "yield Pause(own.id)",
        "pass",
        "a pause is lost",
        "ss add add add add cut:b wait pause:b pause:b pause:b pause:b wait wait",
    ),
    "completed-alone": Mutation(
        _local_commands,
        "result, wanted = _new_result(change),",
        "result, wanted = None,",
        "a completed task is",
        "ss add add add add add add cut:b pause:a pause:a pause:a pause:a pause:a pause:a wait",
    ),
    "removals": Mutation(
        _removal_commands,
        "yield Remove(base.id, change.with_data)",
        "pass",
        "is back",
        "ss add add cut:b wait remove:b remove:b remove:b",
    ),
    "tombstones": Mutation(
        merge_handlers._import_task,
        "command.imported.id in state.removed_ids",
        "False",
        "a removed task is back",
        "ss add add add add cut:b remove:a remove:a remove:a wait pause:b pause:b pause:b",
    ),
    "sync-alone": Mutation(
        _with_sync,
        "known = replace(known, spec=replace(known.spec, group=own.spec.group))",
        "pass",
        "a sync is lost",
        "sl add_group:b wait cut:b wait add_group:a update:b wait",
    ),
    "sleeping-keeper": Mutation(
        keepers.reopened,
        "keeping = ",
        "task = with_copies(task, [c if folders[c.folder].takes_files else _dismissed(c) for c in task.copies], at)"
        "; keeping = ",
        "a keeper has lost files",
        "sl add_group:a wait add_group:b wait suspend:b update:a wait",
    ),
    "staging-waits-for-journal": Mutation(
        Worker._refresh_folders,
        "self._replica.has_own_tasks",
        "True",
        "has lost its bytes",
        "sl cut:b wait add:b add:b add:b wait crash:b start:b wait",
    ),
}
