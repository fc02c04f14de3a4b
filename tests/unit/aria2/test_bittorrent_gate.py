"""The gate in front of aria2, and the permission that it follows. `tests/lab/test_torrent_nodes.py` counts the packets."""

from html import escape
from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster.domain.causes import shows_torrent
from ariacluster.domain.documents.metalink import V3, V4, read_metalink
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.settings import ClusterSettings, TorrentUse
from ariacluster_node.aria2.bittorrent_gate import BitTorrentGate, TorrentPermission
from ariacluster_node.aria2.document_file import file_of
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.state.commands import UpdateSettings
from tests.support.fakes.site import FakeSite
from tests.support.servers.torrent import bencode

LINK = Aria2Job(gid="0" * 16, urls=("http://origin/f",), folder=Path())
MAGNET = replace(LINK, urls=("magnet:?xt=urn:btih:" + 40 * "a",))
INFO = bencode({"info": {"name": "f", "length": 1, "piece length": 16384, "pieces": bytes(20)}})
TORRENT = replace(LINK, urls=(), document=file_of("torrent", INFO, {}))
MIRROR = "<url>http://origin/f</url>"
SWARM = '<metaurl mediatype="torrent">http://swarm/</metaurl>'
PRIVATE_TRACKER = f"https://tracker/{'0f' * 16}/announce"
PRIVATE_MAGNET = f"{MAGNET.urls[0]}&tr={PRIVATE_TRACKER}"


def metalink(links: str, space: str = V4) -> Aria2Job:
    file = f'<file name="f">{links}</file>'
    if space == V3:
        file = f'<files><file name="f"><resources>{links}</resources></file></files>'
    return replace(TORRENT, document=file_of("metalink", f'<metalink xmlns="{space}">{file}</metalink>'.encode(), {}))


@pytest.mark.parametrize(
    "job",
    [MAGNET, TORRENT, replace(TORRENT, seed_only=True), metalink('<metaurl mediatype="torrent">http://t/</metaurl>')],
)
def test_gate_refuses_jobs_that_need_bittorrent(job: Aria2Job) -> None:
    assert BitTorrentGate(lambda _: True).admit(job) is job
    with pytest.raises(InvalidInput) as refused:
        BitTorrentGate(lambda _: False).admit(job)
    assert shows_torrent(refused.value.message)


@pytest.mark.parametrize(
    ("space", "link"),
    [
        (V4, '<metaurl mediatype="torrent">http://swarm/</metaurl>'),
        (V3, '<url type="bittorrent">http://swarm/</url>'),
        (V3, '<url type="Torrent">http://swarm/</url>'),
        (V3, f'<url xmlns:m="{V3}" m:type="bittorrent">http://swarm/</url>'),
    ],
)
def test_metalink_keeps_only_its_mirrors(space: str, link: str) -> None:
    document = BitTorrentGate(lambda _: False).admit(metalink(link + MIRROR, space)).document
    assert document and b"swarm" not in document.data
    assert read_metalink(document.data).files[0].urls == ("http://origin/f",)


@pytest.mark.parametrize(("job", "must_end"), [(LINK, False), (MAGNET, True), (metalink(MIRROR), True)])
def test_aria2_must_end_once_if_it_may_have_had_a_torrent(job: Aria2Job, must_end: bool) -> None:
    is_allowed = True
    gate = BitTorrentGate(lambda _: is_allowed)
    gate.admit(job)
    answers = [gate.must_end_aria2]
    is_allowed = False
    answers.append(gate.must_end_aria2)
    gate.on_aria2_start()
    assert [*answers, gate.must_end_aria2] == [False, must_end, False]


@pytest.mark.parametrize(("torrent_nodes", "is_granted"), [("", True), ("vpn=yes", False)])
async def test_permission_stays_until_a_merge_has_brought_the_setting(torrent_nodes: str, is_granted: bool) -> None:
    site = await FakeSite.with_nodes("a")
    await site.commit(UpdateSettings(ClusterSettings(torrent_nodes=torrent_nodes)))
    replica = site.nodes["a"].replica
    permission = TorrentPermission(replica, replica.state.members[replica.node_id], lambda: False)
    assert permission.is_granted(TorrentUse.PEERS) is is_granted
    replica.import_done = False
    replica.clear()
    assert permission.is_granted(TorrentUse.PEERS) is is_granted


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("obstacle", ["node's proxy", "own proxy", "away"])
async def test_only_a_named_node_bypasses_a_proxy_or_runs_torrents_away_from_home(
    obstacle: str, is_named: bool
) -> None:
    site = await FakeSite.with_nodes("a")
    replica = site.nodes["a"].replica
    await site.commit(UpdateSettings(ClusterSettings(torrent_nodes=replica.node_id if is_named else "")))
    me = replace(replica.state.members[replica.node_id], has_proxy=obstacle == "node's proxy")
    gate = BitTorrentGate(TorrentPermission(replica, me, lambda: obstacle == "away").is_granted)
    job = replace(metalink(SWARM + MIRROR), options={"all-proxy": "proxy:3128"} if obstacle == "own proxy" else {})
    assert (gate.admit(job) is job) is is_named


@pytest.mark.parametrize(
    "job",
    [
        replace(MAGNET, urls=(PRIVATE_MAGNET,)),
        replace(MAGNET, urls=(f"{PRIVATE_MAGNET}&tr=udp://public:1",)),
        replace(MAGNET, options={"bt-tracker": PRIVATE_TRACKER}),
        metalink(f'<metaurl mediatype="torrent">{escape(PRIVATE_MAGNET)}</metaurl>'),
    ],
)
def test_private_magnet_link_is_refused_while_the_dht_is_on(job: Aria2Job) -> None:
    assert BitTorrentGate(has_dht=False).admit(job) is job
    with pytest.raises(InvalidInput) as refused:
        BitTorrentGate(has_dht=True).admit(job)
    assert refused.value.message == "input.private_magnet"


def test_one_passkey_in_a_list_of_trackers_makes_no_magnet_link_private() -> None:
    job = replace(MAGNET, options={"bt-tracker": f"udp://public:1,{PRIVATE_TRACKER}"})
    assert BitTorrentGate(has_dht=True).admit(job) is job
