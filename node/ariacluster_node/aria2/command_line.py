"""aria2c's command line, and the limits that can change while it runs."""

import os
from pathlib import Path

import msgspec

from ariacluster.domain.member import DEFAULT_SLOTS
from ariacluster_node.aria2.download_options import CONNECTIONS, SPLIT
from ariacluster_node.aria2.interface import Aria2Limits
from ariacluster_node.aria2.removal import COMPLETION_S

BT_PORTS = "6881-6999"
"""The usual BitTorrent ports. aria2 picks a free one for its first torrent, so several nodes can share a machine."""


class Aria2Flags(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a node that go onto aria2c's command line."""

    slots: int = DEFAULT_SLOTS
    """The most downloads that run at once."""
    dht: bool = True
    """Whether torrents use the public DHT."""
    dht_entry: str = ""
    """The `HOST:PORT` of a node of the DHT. Without one, aria2 knows only those that it has met before."""
    lpd: bool = True
    """Whether torrents look for peers on the LAN (Local Peer Discovery)."""
    listen_port: int | None = None
    """The TCP and UDP port for BitTorrent; None picks one of `BT_PORTS`."""


def command_line(flags: Aria2Flags, *, data: Path, secret_file: Path, rpc_port: int) -> list[str]:
    """Return aria2c's arguments. The secret is in `secret_file`, because every user can read a command line."""
    bt_ports = flags.listen_port or BT_PORTS
    return [
        # `--conf-path` passes the secret, and also keeps aria2 from reading the user's own aria2.conf.
        f"--conf-path={secret_file}",
        "--no-netrc=true",  # tasks must not use the logins of the node's owner
        "--quiet=true",
        "--proxy-method=tunnel",  # the gateway is the proxy, also for FTP
        # aria2's default download folder is never used, because every job has a folder of its own.
        f"--dir={data}",
        # Options for the RPC interface, through which the node controls aria2:
        "--enable-rpc=true",
        "--rpc-listen-all=false",
        f"--rpc-listen-port={rpc_port}",
        "--rpc-max-request-size=64M",  # a large .torrent travels in one request
        "--rpc-save-upload-metadata=false",  # aria2 would save an uploaded torrent among the downloaded files.
        f"--stop-with-process={os.getpid()}",  # aria2 exits within two seconds if the node is killed
        f"--max-concurrent-downloads={flags.slots}",
        "--max-download-result=10000",  # results must stay listed until the worker has seen them
        # Resume only with a control file. `continue` would trust the length of any existing file and append to it.
        "--continue=false",
        "--allow-overwrite=true",
        # Automatic renaming only matters if one Metalink lists two files of the same name.
        "--auto-file-renaming=true",
        "--auto-save-interval=1",
        # aria2 may overlook that it has failed to write its cache, and list those bytes in the control file. A download
        # that is resumed would then complete with zeros in their place.
        "--disk-cache=0",
        "--file-allocation=none",  # preallocating would write every file twice
        # With reused FTP connections, a task with a wrong password could use another task's login.
        "--ftp-reuse-connection=false",
        # Options for speed, which split a download over several connections:
        f"--max-connection-per-server={CONNECTIONS}",
        f"--split={SPLIT}",
        "--min-split-size=1M",
        # Options for torrents and Metalinks:
        # The node starts a downloaded .torrent itself, because aria2 gets the info hash of hybrid torrents wrong.
        "--follow-torrent=false",
        # A player needs a file's start and end first. Setting this only when somebody plays the file would restart the torrent,
        # which loses its peers.
        "--bt-prioritize-piece=head=6M,tail=2M",
        "--follow-metalink=false",  # The node must first replace a Metalink's links by the gateway's addresses.
        f"--seed-time={(COMPLETION_S + 0.5) / 60:.3f}",  # in minutes, which aria2 rounds down to whole seconds
        "--seed-ratio=0",  # A ratio that is reached during the download would cut that time short.
        f"--enable-dht={_format_bool(flags.dht)}",
        f"--dht-file-path={data / 'dht.dat'}",
        *([f"--dht-entry-point={flags.dht_entry}"] if flags.dht_entry else []),
        f"--dht-listen-port={bt_ports}",
        f"--listen-port={bt_ports}",
        f"--bt-enable-lpd={_format_bool(flags.lpd)}",
    ]


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


def global_options(limits: Aria2Limits) -> dict[str, str]:
    """Return the options for `aria2.changeGlobalOption`. aria2 rejects fewer than 1 download and negative limits."""
    return {
        "max-concurrent-downloads": str(max(1, limits.slots)),
        "max-overall-download-limit": str(max(0, limits.download_limit)),
        "max-overall-upload-limit": str(max(0, limits.upload_limit)),
    }
