"""Downloads wait for a refused login, and avoid a laptop that would send it unencrypted."""

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.settings import ClusterSettings, RememberedLogin
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster.messages import message
from ariacluster_node.scheduler.attention import concern_of, login_problems
from ariacluster_node.scheduler.decisions import candidates
from ariacluster_node.scheduler.placement import explain
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Edit, RefuseLogin, Withdraw
from tests.unit.scheduler.test_decisions import ANN, BOB, commit, settle, state_with, view

SERVER = "http://one"


def waiting(count: int) -> ClusterState:
    """Return a state whose tasks a node has given back, because it has withheld the login."""
    state = state_with(*(TaskSpec(urls=(f"{SERVER}/{number}",)) for number in range(count)))
    state.settings = ClusterSettings(logins={SERVER: RememberedLogin(secret="", saved_at=1)})
    for task in list(state.tasks.values()):
        commit(state, Assign(task.id, 1, ANN.id, ""), Withdraw(task.id, 1, message("login.changed", server=SERVER)))
    return state


def nodes_of(state: ClusterState) -> list[str | None]:
    return [task.assigned_to for task in state.tasks.values()]


def test_refused_login_is_one_problem_and_holds_downloads_without_their_own() -> None:
    state, nodes = waiting(3), [view(ANN)]
    commit(state, RefuseLogin(SERVER, 1, f"{SERVER}/0"))
    first, *others = state.tasks.values()
    commit(state, Edit(first.id, replace(first.spec, options={"http-user": "bob"}), spec_hash(first.spec)))
    settle(state, nodes, 10**6)
    assert nodes_of(state) == [ANN.id, None, None]
    assert len(login_problems(state)) == 1
    assert not any(concern.certain for task in others if (concern := concern_of(task)))
    assert cause_of(explain(state, others[0], candidates(state, nodes), 10**6)) is Cause.LOGIN_WITHHELD

    state.settings = ClusterSettings(logins={SERVER: RememberedLogin(secret="", saved_at=2)})
    settle(state, nodes, 10**6)
    assert nodes_of(state) == 3 * [ANN.id]


def test_node_at_home_takes_over_from_a_laptop_that_is_away() -> None:
    state, laptop = waiting(4), view(replace(ANN, machine="laptop", away=True))
    settle(state, [laptop], 10**6)
    assert nodes_of(state) == 4 * [None]
    settle(state, [laptop, view(BOB)], 10**6)
    assert nodes_of(state) == 4 * [BOB.id]
