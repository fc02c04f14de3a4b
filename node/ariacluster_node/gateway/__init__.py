"""Make aria2's HTTP requests for it: a gateway (RFC 9110, section 3.7) on loopback, and the HTTP client behind it.

    aria2c ─► server.py ─► aria2_responses.py ─► remote_file.py ─► origin_session.py ─► connections.py ─► origin server

Entry point: `server.py`. `aria2_responses.py` gives aria2 a loopback address in place of each HTTP link.
The small files of a group don't pass through aria2: `small_files.py` fetches them with the same client and checks.
The *origin* is the server that a link leads to, and a *mirror* is another link to the same file.

Invariants:
- aria2 gets no link, header, cookie or password of an HTTP request, and sees no redirect.
- Before aria2 gets a byte of a response, the response is compared with the version of the bytes that aria2 already has
  (`versions.py`). That version is stored with the partial file and moves with it. A partial file without a version starts over.
- Other nodes may fetch ranges of a download as relays, but their errors never reach aria2 (`uplinks.py`, `relay.py`).
  If a relay fails, the gateway continues at the same byte itself. The log has nothing about relays.
- Each hop of a redirect passes the address check (`connections.py`) and gets only the secrets that were entered for its server.
- FTP and SFTP pass the same check in a tunnel. Only BitTorrent's peers, DHT and UDP trackers bypass the gateway.
- An answer that may come from the node's network, such as a captive portal's certificate or page, counts as no answer.
- Errors get their type and text where they happen (`errors.py`). `state/retry.py` decides whether to try again.
"""
