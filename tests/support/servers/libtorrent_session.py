"""The program behind `libtorrent_peer`. It runs on Debian's Python, and so it imports nothing of this project.

Each line of stdin and stdout is JSON. The first line of stdin has the arguments of `add_torrent`, and each further one is a
rate limit. Once the files are checked, the program prints its status again and again. It ends when stdin is closed.
"""

import json
import sys
import threading
from typing import Any

import libtorrent

INTERVAL_S = 0.05


def add_torrent(settings: dict[str, Any], torrent: str, folder: str, rate: int) -> tuple[Any, Any]:
    """Start a session with one torrent, which is given in hex. Return the session and the torrent's handle."""
    session = libtorrent.session(settings)
    added = libtorrent.load_torrent_buffer(bytes.fromhex(torrent))
    added.save_path = folder
    added.flags &= ~(libtorrent.torrent_flags.auto_managed | libtorrent.torrent_flags.paused)
    added.upload_limit = added.download_limit = rate or -1
    return session, session.add_torrent(added)


def report_status(handle: Any, stopped: threading.Event) -> None:
    ready = (libtorrent.torrent_status.downloading, libtorrent.torrent_status.seeding)
    while not stopped.wait(INTERVAL_S):
        status = handle.status()
        if status.state in ready:
            report = {
                "uploaded": status.total_payload_upload,
                "downloaded": status.total_payload_download,
                "is_complete": status.is_seeding,
                "pieces": [index for index, is_present in enumerate(status.pieces) if is_present],
            }
            print(json.dumps(report), flush=True)  # noqa: T201


def main() -> None:
    session, handle = add_torrent(**json.loads(sys.stdin.readline()))
    stopped = threading.Event()
    reporter = threading.Thread(target=report_status, args=(handle, stopped))
    reporter.start()
    for line in sys.stdin:
        rate = json.loads(line) or -1
        handle.set_upload_limit(rate)
        handle.set_download_limit(rate)
    stopped.set()
    reporter.join()
    del session  # The end of a session tells its trackers that it has stopped.


if __name__ == "__main__":
    main()
