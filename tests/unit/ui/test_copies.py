"""Copies and transfers in the rows of downloads, and the actions that they allow."""

from typing import Any

import pytest

from ariacluster.messages import message, text_fields
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import (
    GroupResource,
    LocationResource,
    ResultResource,
    TaskResource,
    TransferResource,
)
from ariacluster_ui.presenters.allowed_actions import allowed_actions
from ariacluster_ui.presenters.tasks import copy_rows, detail_row, list_row
from tests.support.resources import completed, task

NAS = NamedId("id-nas", "nas")
RUNNING = TransferResource(node=NAS, status="running", completed_bytes=400, total_bytes=1000, speed=50)
BLOCKED = TransferResource(node=NamedId("id-pi", "pi"), status="failed", total_bytes=1000, reason="The disk is full.")
DAMAGED = LocationResource(node=NAS, path="/nas/file.bin", status="damaged", reason="It was changed.")


def finished(**changes: Any) -> TaskResource:
    return task(1, **completed(1000) | {"result": ResultResource(total_bytes=1000, file_count=1)} | changes)


@pytest.mark.parametrize(
    ("transfers", "progress"), [([RUNNING, BLOCKED], (40, 400, 50)), ([BLOCKED], (100, 1000, 0)), ([], (100, 1000, 0))]
)
def test_delivering_task_has_the_progress_of_running_transfers_or_else_of_its_download(
    transfers: list[TransferResource], progress: tuple[int, int, int]
) -> None:
    row = list_row(finished(status="delivering", transfers=transfers))
    assert (row["percent"], row["done"], row["speed"]) == progress


def test_delivery_that_waits_for_a_check_has_its_progress() -> None:
    transfer = TransferResource(node=NAS, status="running", total_bytes=1000, verifying=True, verified_bytes=250)
    row = list_row(finished(status="delivering", transfers=[transfer], verifying=True, verified_bytes=250))
    assert (row["verifying"], row["percent"], row["done"]) == (True, 25, 250)
    assert (row["copies"][-1]["state"], row["copies"][-1]["percent"]) == ("verifying", 25)


def test_completed_task_stays_complete_while_it_is_copied() -> None:
    row = list_row(finished(transfers=[RUNNING], reason_code="copy.to"))
    assert (row["percent"], row["reason"], row["copies"][-1]["percent"]) == (100, "", 40)


def test_row_says_what_a_delivery_waits_for() -> None:
    reason = message("copy.waiting", node="pi", reason=BLOCKED.reason)
    waiting = finished(status="delivering", transfers=[BLOCKED], **text_fields("reason", reason))
    assert (list_row(waiting)["reason"], detail_row(waiting)["reason"]) == (BLOCKED.reason, BLOCKED.reason)
    assert list_row(waiting)["delivery"] == {"targets": ["pi"], "waits": True}
    assert detail_row(waiting)["copies"][-1]["reason"] == BLOCKED.reason


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({}, ("stored", True, None)),
        ({"temporary": True}, ("temporary", True, None)),
        ({"status": "away", "online": False}, ("away", False, None)),
        ({"verifying": True, "verified_bytes": 250}, ("verifying", True, 25)),
        ({"verifying": True, "status": "damaged"}, ("verifying", False, 0)),
        ({"verifying": True, "online": False}, ("stored", True, None)),
    ],
)
def test_state_of_a_copy(fields: dict[str, Any], shown: tuple[object, ...]) -> None:
    [row] = copy_rows(finished(locations=[LocationResource(node=NAS, path="/nas/file.bin", **fields)]))
    assert (row["state"], row["intact"], row.get("percent")) == shown


@pytest.mark.parametrize(
    ("changes", "offered", "missing"),
    [
        ({}, {"verify", "save_to"}, {"move", "keep_here", "retry", "cancel", "cancel_copies"}),
        ({"status": "delivering", "can_cancel_copies": True}, {"cancel", "keep_here"}, {"pause", "cancel_copies"}),
        ({"status": "delivering", "can_retry_copies": True}, {"retry"}, {"move", "edit"}),
        ({"status": "canceled"}, {"retry", "delete"}, {"save_to"}),
        ({"can_cancel_copies": True, "can_retry_copies": True}, {"cancel_copies", "retry"}, {"cancel"}),
        (
            {"locations": [], "damaged": [DAMAGED], "can_retry_copies": True},
            {"redownload", "verify"},
            {"share", "save_to"},
        ),
    ],
)
def test_actions_depend_on_the_copies(changes: dict[str, Any], offered: set[str], missing: set[str]) -> None:
    assert set(allowed_actions(finished(**changes))) & (offered | missing) == offered


def test_lost_files_can_be_downloaded_again_from_their_page() -> None:
    lost = finished(locations=[], damaged=[DAMAGED], can_retry_copies=True)
    assert detail_row(lost)["advice"]["actions"] == ["redownload", "remove"]
    assert list_row(lost)["percent"] == 0
    assert list_row(lost)["lost"] and detail_row(lost)["lost"]


def test_folder_is_saved_to_the_missing_node_that_it_waits_for() -> None:
    group = GroupResource(source="index", file_count=1, files_by_status={"completed": 1}, keepers=[NAS])
    row = detail_row(finished(status="delivering", group=group, deliver_to_name="box"))
    assert (row["deliver_to"], row["delivery"]["targets"]) == ("box", ["box"])
