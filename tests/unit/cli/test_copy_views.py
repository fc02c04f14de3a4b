"""How the command line shows copies and transfers, and when `verify` is done."""

from typing import Any

import pytest

from ariacluster.cli.commands.verify import Verification, report_lines
from ariacluster.cli.progress_view import progress_rows
from ariacluster.cli.task_watch import milestone
from ariacluster.cli.views.task_view import locations, task_details, task_table
from ariacluster.client.client import NodeClient
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import FileResource, LocationResource, TaskResource, TransferResource
from tests.support.resources import START, completed, task


def copy(node: str, **fields: Any) -> LocationResource:
    return LocationResource(node=NamedId(node, node), path="/d/f", **fields)


def transfer(node: str, state: str, **fields: Any) -> TransferResource:
    return TransferResource(node=NamedId(node, node), status=state, total_bytes=1000, **fields)


def stored(*places: LocationResource, **fields: Any) -> TaskResource:
    return task(
        1, **completed(1000) | {"locations": list(places), "files": [FileResource(path="f", length=1000)]} | fields
    )


@pytest.mark.parametrize(("copies", "nodes"), [(None, "b"), (1, "b"), (2, "ba"), ("all", "ba")])
def test_temporary_copy_is_a_final_path_only_if_copies_needs_it(copies: object, nodes: str) -> None:
    assert locations(stored(copy("b"), copy("a", temporary=True), copies=copies)) == [f"{node}:/d/f" for node in nodes]


@pytest.mark.parametrize("status", ["queued", "downloading", "delivering"])
def test_check_replaces_the_status_and_the_progress(status: str) -> None:
    fields: dict[str, Any] = {"status": status, "total_bytes": 1000, "completed_bytes": 1000, "progress": 100}
    shown = task(1, **fields, verifying=True, verified_bytes=250)
    views = [
        task_table([shown], 120, START, whole_ids=False),
        task_details(shown, 120, START),
        progress_rows([shown], {shown.id: 50.0}, 120, 0),
    ]
    for lines in views:
        text = " ".join(line.plain for line in lines)
        assert "verifying" in text and " 25%" in text and "100%" not in text
    assert milestone(shown) != milestone(task(1, **fields))


def test_details_list_each_copy_and_transfer() -> None:
    shown = stored(
        copy("a", verifying=True, verified_bytes=500),
        copy("b", status="away", online=False, reason="Not mounted."),
        damaged=[copy("c", status="damaged", reason="Changed.")],
        transfers=[transfer("c", "failed", reason="Full."), transfer("d", "running", completed_bytes=400)],
    )

    text = "\n".join(line.plain for line in task_details(shown, 200, START))

    for words in (
        "saved at       a:/d/f (being verified, 50%)",
        "b:/d/f (disk away)  Not mounted.",
        "damaged        c:/d/f  Changed.",
        "transfer to    c  failed, will be retried: Full.",
        " 40%  ",
    ):
        assert words in text


def test_row_of_delivering_task_has_progress_of_its_delivery() -> None:
    shown = stored(copy("a"), status="delivering", transfers=[transfer("b", "running", completed_bytes=400)])

    row = task_table([shown], 200, START, whole_ids=False)[1].plain

    assert "→ delivering" in row and " 40% " in row


def test_verification_waits_for_check_and_repair_and_remembers_finding(client: NodeClient) -> None:
    verification = Verification(client, [stored(copy("a"), copy("b"))])
    damaged = [copy("b", status="damaged", reason="Changed.")]
    repaired = stored(copy("a"), copy("b"))

    assert not verification.changes([stored(copy("a"), copy("b", verifying=True))])
    assert not verification.changes([stored(copy("a"), damaged=damaged, transfers=[transfer("b", "waiting")])])
    assert verification.changes([repaired])

    report = verification.report(repaired)
    assert (report.ok, report_lines(report)[1].plain) == (True, "  ↻ repaired  b:/d/f  Changed.")


def test_verification_notices_repair_between_two_requests(client: NodeClient) -> None:
    verification = Verification(client, [stored(copy("a", lost_files=[1]), copy("b"))])

    report = verification.report(stored(copy("a", lost_files=[1]), copy("b", lost_files=[1])))

    assert [one.result for one in report.copies] == ["intact", "repaired"]


def test_verification_of_intact_copies_does_not_wait_for_a_transfer(client: NodeClient) -> None:
    verification = Verification(client, [stored(copy("a"))])

    assert verification.changes([stored(copy("a"), transfers=[transfer("b", "running")])])


def test_download_of_an_offline_node_says_when_it_goes_on() -> None:
    shown = task(1, status="downloading", node_id="b", reason="It goes on in 9 s.", reason_code="waiting.takeover")
    views = [
        task_table([shown], 160, START, whole_ids=False),
        task_details(shown, 120, START),
        progress_rows([shown], {}, 120, 0),
    ]
    for lines in views:
        text = " ".join(line.plain for line in lines)
        assert shown.reason in text
