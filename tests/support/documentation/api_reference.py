"""Generate `docs/reference/api.md` from the OpenAPI document."""

from ariacluster.protocol.events import MAX_TOP, PERIOD, TOPICS
from ariacluster.protocol.routes import MAX_BATCH, MAX_LIMIT, MAX_WATCHED, SORTS
from ariacluster_node.api.events import HEARTBEAT_S, STALL_TIMEOUT_S
from ariacluster_node.api.openapi import document
from ariacluster_node.tasks.query import SNAPSHOT_S

FIRST_REQUESTS = """\
## The six everyday requests

The responses are shortened: `…` stands for further fields.

**`GET /status`** describes the cluster.

```sh
curl -s localhost:8000/status
```
```text
{
  "node": {"id": "39b6e7a69ec1ba03", "name": "workstation"},
  "cluster": {
    "leader": {"id": "04fe5a4f3f0597dd", "name": "nas"},
    "members": 3,
    "has_quorum": true,
    …
  },
  "active_workers": 3,
  "total_tasks": 2,
  "system_load": 6.7,
  "download_speed": 395951,
  "lan_speed": 0,
  …
}
```

**`POST /tasks`** adds a download, and answers with 201. It takes [further fields](#add-a-task).

```sh
curl -s localhost:8000/tasks -H 'Content-Type: application/json' \\
     -d '{"url": "https://example.com/file.zip", "out": "myfile.zip"}'
```
```text
{
  "id": "a0eb0180d221d79d",
  "url": "https://example.com/file.zip",
  "name": "myfile.zip",
  "priority": "normal",
  …
}
```

**`GET /tasks/{id}`** shows one download. The first characters of its id are enough.

```sh
curl -s localhost:8000/tasks/1f2e3d4c
```
```text
{
  "id": "1f2e3d4c9b7a6e05",
  "name": "debian.iso",
  "status": "downloading",
  "node_name": "nas",
  "progress": 41.7,
  "completed_bytes": 333600000,
  "total_bytes": 800000000,
  "download_speed": 5700000,
  …
}
```

**`GET /tasks`** lists the downloads, with the same fields. You can [filter and sort](#list-tasks) them.

```sh
curl -s localhost:8000/tasks
```
```text
[
  {
    "id": "1f2e3d4c9b7a6e05",
    "name": "debian.iso",
    "status": "downloading",
    …
  }
]
```

**`DELETE /tasks/{id}`** stops a download, and removes it from the list. Finished files stay, unless you add `?data=true`.

```sh
curl -s -X DELETE localhost:8000/tasks/1f2e3d4c
```
```text
{"message": "Removed debian.iso from the list. Its partial download is deleted."}
```

**`GET /workers`** lists the nodes. It is the same as `GET /nodes`.

```sh
curl -s localhost:8000/workers
```
```text
[
  {
    "id": "04fe5a4f3f0597dd",
    "name": "nas",
    "status": "online",
    "role": "leader",
    "tags": {},
    "total_slots": 5,
    "used_slots": 0,
    "disk_free": 81145737216,
    "cpu_usage": 31.2,
    "memory_usage": 2.4,
    …
  },
  …
]
```
"""
"""The start of the page. `tests/lab/test_documentation.py` compares these responses with real ones."""

HEAD = f"""\
# REST API

<!-- Generated from the handlers in node/ariacluster_node/api/. Change them, then run scripts/docs. -->

JSON over HTTP. Every node answers for the whole cluster. `/docs` on any node shows all details; `/openapi.json` has them
for programs (OpenAPI 3.1). In paths and fields, a *task* is a download, and a *group* is a folder.

{FIRST_REQUESTS}
## Basics

- **Writes.** With a leader, a 2xx response means that a majority of the voting nodes has the change on disk. 503 means that
  nothing was changed, and why (`no_leader`, `no_quorum`, `not_ready`, `overloaded`). 504 means that the result is unknown:
  check before you repeat the request, or send an `Idempotency-Key`, which makes repeating safe.
- **202** means that the node has [no leader](cluster.md#without-a-leader), and has the download only on its own disk. Until
  there is a leader, only that node knows the download, so send further requests for it there. The others answer its
  removal with 404 (or 503, if they have no leader either), and the download still arrives later. Such a node also confirms
  a pause, edit or removal of its own downloads with 200. A task has `unsynced: true` until the cluster has the change.
- **Reads** include all confirmed writes, whichever node you ask: you can add a task on one node and pause it on another
  right away. If a node can't guarantee that within half a second, it answers with `X-AriaCluster-Stale: true`. With
  `fresh=true` it returns an error instead; with `fresh=false` it doesn't wait.
- **Secrets.** If a node has joined by pairing, a request that stores a cookie, login or token fails with 409, until an admin
  confirms the nodes with `POST /cluster/confirm`.
- **Errors** are problem documents (RFC 9457): `code` for programs, `detail` for people, and `field` if one is invalid.
- **Texts** such as `detail` and `reason` are in English. `reason_code` has their key in the
  language files (`ariacluster/lang`), and
  `reason_values` an object with the values. A value that is a text itself is an object with `code` and `values`.
- **Unknown fields and parameters** are rejected, so a typing error never goes unnoticed.
- **Lists** have `limit` (at most {MAX_LIMIT:,}), `Link: rel="next"` and `X-Total-Count`. A page ends early
  at 16 MB. Following `next` shows nothing
  twice and skips nothing, even if tasks are added in the meantime. In lists that are not sorted by `created`, a cursor
  is valid for {SNAPSHOT_S / 60:.0f} minutes, on the node that returned it.
- **Your name.** `X-AriaCluster-Client: NAME` appears in the history, together with your address.
- **Access.** Nodes reject requests from public addresses (`--allow-network` allows a network), unknown host names
  (`--allow-host` adds one; IP addresses and the names of the machine and its node are known),
  requests from other websites (`--allow-origin` opens `/hf` to one), and bodies that are compressed, too large or not JSON.

## Tokens

Send `Authorization: Bearer TOKEN` with a token from `ariacluster token create NAME`. The
[local user](security.md#the-local-user) needs none. [All requests](#all-requests) lists the scope that each one needs;
`admin` includes `downloads`, which includes `read`.

- 401 means that the token is missing or not valid, and 403 that its scope is too small. `GET /access` shows what yours allows.
- `POST /login` exchanges the password, a one-time link, the proof of a code or a ticket for a session. That works like
  an `admin` token on all nodes, until it [expires](security.md#codes-and-logins), the password changes, or you send
  `POST /logout`.
  After three wrong passwords, you get 429 for a time that doubles each time.
  Addresses that have never logged in count as one client.
- `GET /cluster/allow` lists who is waiting, and `POST /cluster/allow` lets in the one that shows a code.
- `POST /login/tickets` creates a ticket, which continues a session at another node.
- Setting the password needs the `confirm` value from `GET /cluster/lock`. Repeating that needs the node's owner token
  (`DATA/owner-token`).
- A change of access returns once every online node enforces it, and names the `offline` ones. Streams and file transfers
  that are no longer allowed break off.
- The history shows the token's name in brackets: `cli@laptop 192.168.1.7 [laptop]`.

## Add a task

`POST /tasks` accepts these fields. Only a link or a file is required.

| field | meaning |
|---|---|
| `url` or `urls` | the link, or several mirrors of the same file |
| `torrent` or `metalink` | the content of such a file, in base64 |
| `out`, `dir` | file name; folder inside the download folder |
| `checksum` | for example `sha-256=…` |
| `headers`, `options` | HTTP headers; options of aria2 |
| `priority` | `low`, `normal`, `high` or `urgent` |
| `tags`, `prefer_tags`, `node` | [where it may run](../tags.md) |
| `deliver_to`, `copies` | [which nodes get the finished files](files.md) |
| `max_attempts`, `not_before`, `paused` | when to give up; earliest start (RFC 3339); wait until you resume it |
| `force` | add it even if another task downloads the same file; otherwise you get an error with the id of that task |

Headers and passwords are stored encrypted. Responses only list their names, in `secrets`.

To change a task, send the new values with `PATCH /tasks/{{id}}`; `null` removes a value (RFC 7396). The first characters of an
id are enough if no other task has them, except in the URLs of files and archives.

If a failed task has `can_correct_checksum`, another `checksum` or `null` [lets it go on](downloads.md#a-wrong-checksum).

## Choose the files of a torrent

1. Add a magnet link or a link to a torrent, and set `pause-metadata` to `true` in its `options`.
2. Wait until the task's `file_choice` is `ready`. It is now paused, and has downloaded no content.
3. `GET /tasks/ID/live` lists its `files`, each with its `number`.
4. `PATCH /tasks/ID` with the numbers, such as `1,3-5`, as `select-file` in `options`.
5. `POST /tasks/ID/resume` starts it.

## Add a folder or model

1. `POST /groups/preview` with its `url`, and optionally `include` and `exclude`, lists the files and says whether they fit.
2. `POST /groups` with the same body adds them as a [group](../folders.md). `defaults` takes fields of a task, such as `copies`.
3. The response has the group as a `task`. Use its id like that of any task. Its `group` has `keepers` and `files_by_status`.
4. `GET /tasks/ID/files` lists the files, each with its `status` and `error`. Filter with `status`, and pass `next_after` as
   `after` until it is `null`.
5. `POST /groups/ID/sync` fetches what is new later, and returns the `changes`. With `exclude`, it leaves out failed files.

For one file on Hugging Face, preview with `detect`, and send each of the `single_files` to `POST /tasks`.

## Finished files

A task is `delivering` until its files are on the nodes that `deliver_to` names. Only then is it `completed`, and only then does
the history have `task_completed`, with the node that has the files.

| field of a task | content |
|---|---|
| `locations` | the copies that have all files: node, path, and whether they can be read now; the best one first |
| `damaged` | the copies with missing or changed files, and the `reason` |
| `transfers` | the nodes that are to get the files: progress, or the `reason` why they wait or have failed |
| `delivering` | whether files are on their way to a reachable node, for a delivery, a copy or a repair |

`copy`, `move` and `verify` return the task at once, and the work follows. A copy or move has ended when `transfers` no
longer lists its node, and a verification when no copy is `verifying`. Reading a file gives 409 if it was changed, 404 if it was
moved or deleted, and 503 if its node or disk is away, unless another copy is intact.

## List tasks

`sort` is one of {
    ", ".join(f"`{sort}`" for sort in SORTS)
}; put a `-` in front for descending order. `q` searches names,
links and the paths of files. If it finds nothing while no node sends the list of a task's files, the answer is 503.
 `tag` is `KEY=VALUE` or `KEY`. Tasks must match all parameters. Separate several values with commas: a task
must match one of them, but all tags.

## Events

`GET /events` streams changes as server-sent events, or over a WebSocket. Select with `topics`: {
    ", ".join(f"`{topic}`" for topic in TOPICS)
}.

```sh
curl -N 'localhost:8000/events?topics=history'
```

| event | content |
|---|---|
| `hello` | first: the node, the number of the latest event, and `resumed`: whether all events after `since` follow |
| `summary` | every {PERIOD:.0f} s if it has changed: the status; with `top=N` (at most {
    MAX_TOP
}) the downloads under way |
| `nodes` | every {PERIOD:.0f} s: changed fields of each node, with its `id`; all fields if `whole` is set |
| `tasks` | tasks that you select with `watch=ID,ID` (at most {MAX_WATCHED:,}): first completely, then changed fields |
| `history` | immediately: what happened, with a number (`id` of the server-sent event, `seq` of the entry) |
| `provisional` | with the topic `history`, every 1 s if they have changed: the latest 100 events of a node without a leader |
| `bye` | last: why the node ends the stream |

Numbers are the same on all nodes. If you lose the connection, continue on any node with `Last-Event-ID` or `since`, and
you miss nothing. Over a WebSocket you can change your selection at any time: `{{"watch": [IDS], "top": N}}`.

Numbers follow the order in which events were recorded, and `at` says when they happened. So `node_lost` has a higher number
than the election that it has caused, but an earlier time.

A node without a leader can't number its events. `GET /history` lists them first, with `provisional: true` and the latest
number. Each `provisional` frame replaces the one before, and `hello` clears it. Once there is a leader, these events disappear,
and the cluster records their results, such as `task_completed`, under new numbers.

After {HEARTBEAT_S:.0f} s without events, the node sends a comment or a ping. It disconnects clients that don't read for
{
    STALL_TIMEOUT_S:.0f} s, or that have a megabyte waiting (`slow_reader`). In Python, `ariacluster.client.events.EventStream`
handles all of this.

## Many tasks at once

- `POST /tasks/batch` adds up to {
    MAX_BATCH:,} tasks. Each is accepted or rejected separately: `results` has an `id` or a
  `problem` for each, in the order of the request.
- `POST /tasks/import` does the same with a list of links or an aria2 input file.
- `POST /tasks/bulk` runs one action on all tasks that match a filter. `cancel`, `remove` and `delete` refuse empty values.
- The `defaults` of a list and the `changes` of an action count once for each task, up to 32 MiB in total.

## All requests

"""


def api() -> str:
    rows = ["| request | description | scope |", "|---|---|---|"]
    for path, methods in document()["paths"].items():
        for method, operation in methods.items():
            summary = operation["summary"].replace("|", "\\|")
            scope = operation["security"][0]["token"][0] if operation["security"] else "public"
            rows.append(f"| `{method.upper()} {path}` | {summary} | {scope} |")
    return HEAD + "\n".join(rows) + "\n"
