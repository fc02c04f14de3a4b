"""The errors of a hub that show that a repository is not public."""

import pytest

from ariacluster_node.gateway.errors import status_error
from ariacluster_node.groups.hub_access import is_public_after


@pytest.mark.parametrize(
    ("status", "hub_code"), [(401, ""), (404, ""), (404, "RevisionNotFound"), (403, "GatedRepo"), (403, "RepoNotFound")]
)
def test_repository_that_the_hub_hides_is_not_public(status: int, hub_code: str) -> None:
    assert is_public_after(status_error(status, "hub", 0, hub_code).message) is False


@pytest.mark.parametrize("status", [403, 429, 500, 503])
def test_error_of_a_firewall_or_a_busy_hub_tells_nothing(status: int) -> None:
    assert is_public_after(status_error(status, "hub", 0).message) is None
