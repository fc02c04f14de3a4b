"""Speak HTTP for aria2: a gateway (RFC 9110, section 3.7) on loopback, and the client behind it.

    aria2c ── HTTP on loopback ──► server.py ─► download.py ─► remote_file.py ─► session.py ─► network.py ──► origin server

Entry point: `server.py`. `aria2_responses.py` gives aria2 an address in place of each HTTP link.
The small files of a group don't pass through aria2: `small_files.py` fetches them with the same client and checks.

Invariants:
- aria2 gets no link, header, cookie or password of an HTTP request, and sees no redirect.
- A response is compared with the version of the bytes that aria2 already has before its first byte is passed on
  (`remote_file.py`). That version is stored with the partial file and moves with it. Without it, the file starts over.
- Relays share aria2's connections, and their errors never reach aria2 (`uplinks.py`, `relay.py`).
- Each hop of a redirect passes the address check (`connections.py`) and gets only the secrets that were entered for its server.
- FTP and SFTP pass the same check in a tunnel. Only BitTorrent's peers, DHT and UDP trackers bypass the gateway.
- Errors get their type and text where they happen (`errors.py`). Whether to try again is for `state/retry.py` to decide.
"""
