"""Generate the page about aria2's options from `OPTIONS`."""

from ariacluster.domain.aria2_options import ARIA2, DOWNLOAD, GLOBAL, IGNORED, NODE, OPTIONS, PROCESS, REFUSED, SINGLE
from ariacluster.messages import to_text

HEAD = """\
# aria2's options

<!-- Generated from OPTIONS in ariacluster/domain/aria2_options.py. Change that, then run scripts/docs. -->

This page lists every option of aria2 1.37, and the cluster's own `keep-page` and `trusted-hosts`. aria2's manual explains them.

- **honored**: the option takes effect, on whichever node the download runs.
- **ignored**: tuning, or a setting of the aria2c process. [aria2 clients](clients.md) may send it with a download, and get
  the same files. `changeGlobalOption` refuses new values for how a node appears to peers, such as `peer-id-prefix`.
- **refused**: the call fails with the reason, unless the value is empty or the default.

The REST API and `--option` are stricter: they refuse every option that has a reason in the table. An imported list reports
the ones that it has skipped.

Some options differ from aria2 in detail:

- A torrent is seeded only if you set `seed-ratio` or `seed-time`.
- `bt-tracker` keeps the first 12 kB of its list, about 250 trackers, and fewer beside a long magnet link or cookie.
- `parameterized-uri` makes up to 64 mirrors of one file, as in aria2's RPC.
- `checksum` is refused for a link to a torrent or Metalink.
- Files that you haven't selected are never published, whatever `bt-remove-unselected-file` says.
- A node never asks for compression. With `http-accept-gzip`, a checksum refers to the decompressed response.
- FTP is always passive, and Basic is sent unasked, unless the server [wants Digest](logins.md#passwords-over-http).

| option | | applies to | default | reason |
|---|---|---|---|---|
"""

HANDLING = {ARIA2: "honored", NODE: "honored", IGNORED: "ignored", REFUSED: "**refused**"}
SCOPE = {DOWNLOAD: "download or global", SINGLE: "download", GLOBAL: "global", PROCESS: "process"}


def aria2_options() -> str:
    page = HEAD
    for name, option in sorted(OPTIONS.items()):
        default, reason = option.default and f"`{option.default}`", option.reason and to_text(option.reason)
        if reason and option.handling is NODE:
            reason = f"REST API: {reason}"
        page += f"| `{name}` | {HANDLING[option.handling]} | {SCOPE[option.scope]} | {default} | {reason} |\n"
    return page
