"""Paths, headers and limits of a node's API, shared by server and client."""

STATUS = "/status"
TASKS = "/tasks"
TASKS_BATCH = "/tasks/batch"
TASKS_BULK = "/tasks/bulk"
TASKS_IMPORT = "/tasks/import"
TASK = "/tasks/{id}"
TASK_LIVE = "/tasks/{id}/live"
TASK_FILES = "/tasks/{id}/files"
TASK_FILE = "/tasks/{id}/files/{index}"
TASK_ARCHIVE = "/tasks/{id}/archive"
TASK_COPY = "/tasks/{id}/copy"
TASK_COPY_ON = "/tasks/{id}/copies/{node}"
TASK_SHARE = "/tasks/{id}/share"
TASK_ACTION = "/tasks/{id}/{action}"
TASK_MOVE = "/tasks/{id}/move"
TASK_RELINK = "/tasks/{id}/relink"
TASK_KEEP = "/tasks/{id}/keep"
TASK_TRUST = "/tasks/{id}/trust"
GROUPS = "/groups"
GROUPS_PREVIEW = "/groups/preview"
GROUPS_HUB = "/groups/hub"
GROUP_SYNC = "/groups/{id}/sync"
NODES = "/nodes"
NODE = "/nodes/{id}"
NODE_DRAIN = "/nodes/{id}/drain"
NODE_REMOVAL = "/nodes/{id}/removal"
NODE_UNDRAIN = "/nodes/{id}/undrain"
WORKERS = "/workers"
WORKER = "/workers/{id}"
CLUSTER = "/cluster"
CLUSTER_ALLOW = "/cluster/allow"
CLUSTER_CONFIRM = "/cluster/confirm"
CLUSTER_HOME = "/cluster/home"
CLUSTER_INVITATIONS = "/cluster/invitations"
CLUSTER_JOIN = "/cluster/join"
CLUSTER_MERGE = "/cluster/merge"
CLUSTER_RECOVER = "/cluster/recover"
CLUSTER_TRANSFER = "/cluster/transfer"
CLUSTER_LOCK = "/cluster/lock"
CLUSTER_PASSWORD = "/cluster/password"
ACCESS = "/access"
LOGIN = "/login"
LOGIN_LINKS = "/login/links"
LOGIN_TICKETS = "/login/tickets"
LOGOUT = "/logout"
TOKENS = "/tokens"
TOKEN = "/tokens/{name}"
SHARED = "/share/{token}/{name}"
SETTINGS = "/settings"
CLIENTS = "/clients"
CLIENTS_SEEDING = "/clients/seeding"
SERVER_KEYS = "/server-keys"
NOTIFICATIONS_TEST = "/notifications/test"
STATISTICS = "/statistics"
SPEEDS = "/statistics/speeds"
HISTORY = "/history"
EVENTS = "/events"
METRICS = "/metrics"
OPENAPI = "/openapi.json"
DOCS = "/docs"
LIVEZ = "/livez"
READYZ = "/readyz"

JSON_RPC = "/jsonrpc"
XML_RPC = "/rpc"

HUB_MIRROR = "/hf"
"""Below this path, a node answers like the Hugging Face hub. Clients use it as their `HF_ENDPOINT`."""

OLLAMA_REGISTRY = "/v2"
"""Below this path, a node answers like the hub's registry for Ollama, which allows no other path."""

PEER_JOIN = "/peers/join"
PEER_WAY_BACK = "/peers/way-back"
PEER_NODES = "/peers/nodes"
PEER_LINK = "/peers/link"
PEER_REPORTS = "/peers/reports"
PEER_INVENTORY = "/peers/files/{id}"
PEER_DATA = "/peers/files/{id}/{index}"
PEER_DIGESTS = "/peers/files/{id}/{index}/digests"
PEER_BATCH = "/peers/batch"
PEER_RELAY = "/peers/relay/{id}"
PEER_ROWS = "/peers/rows"
PEER_CONTENT = "/peers/content"
PEER_SOURCE = "/peers/source"
PEER_CHECK = "/peers/tasks/{id}/check"
PEER_CHECK_SHARED = "/peers/folders/{id}/check"
PEER_CONFIRM = "/peers/confirm"
PEER_REMOVAL = "/peers/removal"
PEER_DOCUMENT = "/peers/documents/{digest}"

SERVER_NAME = "ariacluster"
"""The value of the `Server` header in every response."""

DEFAULT_PORT = 8000
DEFAULT_UI_PORT = 8080
DEFAULT_TLS_PORT = 8443
DEFAULT_LIMIT = 100
"""The number of items on a page of a list, unless the request has the parameter `limit`."""

MAX_LIMIT = 1000

MAX_BATCH = 10_000
"""The most tasks in one request to `TASKS_BATCH` or `TASKS_IMPORT`."""

MAX_WATCHED = 1_000
"""The most tasks that one subscription to `EVENTS` can follow."""

SORTS = ("created", "active", "name", "size", "progress", "speed", "priority", "status", "updated", "node", "tag")
"""The keys by which the list at `TASKS` can be sorted; a leading `-` reverses the order.

`created` is the order of submission, and `-active` has running tasks first, then the newest. `node` and `tag` group the tasks,
with the running ones first.
"""

TASK_ACTIONS = ("pause", "resume", "retry", "cancel", "verify", "start-seeding", "stop-seeding")
"""The actions on one task that need no request body, such as `POST /tasks/{id}/pause`."""

DESTRUCTIVE_ACTIONS = ("cancel", "remove", "delete")
"""Actions that can't be undone, and so refuse a selection that may not be what the user means."""

TASK_BULK_ACTIONS = (
    "pause",
    "resume",
    "retry",
    "cancel",
    "verify",
    "remove",
    "delete",
    "move",
    "copy",
    "remove-copy",
    "edit",
)
"""The actions that `TASKS_BULK` applies to many tasks. `remove` leaves the files, and `delete` also deletes them."""

IDEMPOTENCY_KEY = "Idempotency-Key"
STALE = "X-AriaCluster-Stale"
"""The response header that is `true` if the data may be outdated, because no leader has confirmed the node's state."""

CLIENT = "X-AriaCluster-Client"
"""The request header in which a client names itself, such as `web` or `cli@laptop`. The history shows the name."""

WEB_LOGIN_LINK = "/owner"
"""The path of the web app's page that logs a browser in with a link from `LOGIN_LINKS`, or a ticket."""

OWNER_TOKEN = "X-AriaCluster-Owner"
"""The request header that proves that a request comes from the node's own user on its machine.

See `client.local_nodes`. A program that acts for others sends the same token as `Authorization: Bearer`, which doesn't permit
links to this machine.
"""

LOCAL_USER = "X-AriaCluster-Local-User"
"""The header in which a node gives its web app a credential for a visitor who is the node's own user on its machine."""

OUTGOING = "X-AriaCluster-Outgoing"
"""The header with which a node marks its requests for downloads and notifications, if they could pass for a user's.

Somebody else chooses the target of such a request, so a node that receives one lets it only read, and only with a token.
"""

PEER_CLUSTER = "X-AriaCluster-Cluster"
"""The request header with the fingerprint of the sending node's cluster.

The certificate can't tell the cluster, because a node keeps it when it moves to another one.
"""

MODIFIED = "X-AriaCluster-Modified"
"""The response header with a finished file's modification time in ns since the epoch. `Last-Modified` only has seconds."""

PROBLEM_CODE = "X-AriaCluster-Code"
"""The response header with the error code of a refused WebSocket, whose response body clients cannot read."""
