"""When the progress of a download enters the log, and when it leaves the task."""

from ariacluster.domain.task import MAX_BITFIELD_BYTES, Checkpoint
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.commands import Assign, Start, Submit, Withdraw
from ariacluster_node.worker.checkpoints import FIRST_AFTER_S, Checkpoints
from ariacluster_node.worker.reconcile import Action, RemoveDownload
from tests.support.fakes.site import FakeSite


async def test_only_long_and_stopped_downloads_get_checkpoints() -> None:
    site = FakeSite()
    [node] = await site.up("a")
    await site.commit(Submit("t", TaskSpec(urls=("http://one/f",))), Assign("t", 1, node.me.id, ""), Start("t", 1))
    checkpoints = Checkpoints(node.replica)

    async def saved(now: float, completed: int, *plan: Action, pieces: str = "80") -> Checkpoint | None:
        await checkpoints.save({"t": Download(gid="t", status="active", completed=completed, pieces=pieces)}, plan, now)
        return node.replica.state.tasks["t"].checkpoint

    assert await saved(0, 1) is None
    assert await saved(FIRST_AFTER_S, 2) == await saved(20, 3) == Checkpoint(2, b"\x80")
    assert await saved(21, 4, RemoveDownload("t"), pieces="ff" * (MAX_BITFIELD_BYTES + 1)) == Checkpoint(4)
    await site.commit(Withdraw("t", 1, "The file has changed.", discard=True))
    assert await saved(22, 5, RemoveDownload("t")) is None
