"""The nodes whose space decides whether a group is accepted."""

from ariacluster_node.groups.preview import holders_of
from ariacluster_node.scheduler.placement import Candidate
from tests.unit.scheduler.test_decisions import ANN, BOB, view


def test_space_of_an_absent_node_does_not_count() -> None:
    present, absent = Candidate(view(ANN), 0, 0), Candidate(view(BOB, online=False), 0, 0)
    assert holders_of([ANN.folder, BOB.folder], [present, absent]) == [present]
