"""Generate `cluster-settings.md` and `node-settings.md` of the reference from the declarations of the settings."""

import json

import msgspec

from ariacluster.cli.commands.settings import format_value
from ariacluster.domain.settings import SETTINGS, ClusterSettings
from ariacluster.node_settings import Settings

CLUSTER_HEAD = """\
# Cluster settings

<!-- Generated from ariacluster/domain/settings.py. Change that, then run scripts/docs. -->

These apply to all nodes at once. Change them in the web app, or with `ariacluster settings KEY=VALUE`. An empty value
restores the default. Folders and ports are [node settings](node-settings.md).

| you write | meaning |
|---|---|
| `5M`, `5 MB`, `5 Mb/s` | 5,000,000 bytes; `5 MiB` counts in powers of 1024 |
| `10 Mbit/s`, `10 Mbps` | bits: 1,250,000 bytes per second |
| `1.5 GB`, `1,5 GB` | the same size; thousands separators, as in `1,500 MB`, are refused |
| `90s`, `10 min`, `1h30m`, `7d` | a duration |
| `50` | bytes or seconds; the web app asks for a unit |

| setting | meaning | default |
|---|---|---|
"""

NODE_HEAD = """\
# Node settings

<!-- Generated from ariacluster/node_settings.py. Change that, then run scripts/docs. -->

These apply to one node, from its next start. Write them in its [settings file](platforms.md#folders-and-logs)
(`slots = 8`). Environment variables (`ARIACLUSTER_SLOTS=8`) override the file, and options of `ariacluster up` (`--slots 8`)
override both. Speed limits and deliveries are [cluster settings](cluster-settings.md).

Choices such as `machine` may have any case. In the file, put a Windows path in single quotes: `dir = 'D:\\Downloads'`.

| setting | meaning | default |
|---|---|---|
"""


def cluster_settings() -> str:
    page = CLUSTER_HEAD
    for name, setting in SETTINGS.items():
        value = getattr(ClusterSettings(), name)
        default = "" if value in (None, "", {}) else f"`{format_value(name, value)}`"
        page += _row(name, setting.help, "each node's own" if name in Settings.__struct_fields__ else default)
    return page


def node_settings() -> str:
    page = NODE_HEAD
    for name, field in msgspec.json.schema(Settings)["$defs"]["Settings"]["properties"].items():
        value = getattr(Settings(), name)
        page += _row(name, field["description"], "" if value in ("", [], {}) else f"`{json.dumps(value)}`")
    return page


def _row(name: str, meaning: str, default: str) -> str:
    meaning = meaning.replace("|", r"\|")
    return f"| `{name}` | {meaning} | {default} |\n"
