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
TOKENS = "/tokens"
TOKEN = "/tokens/{name}"
SHARED = "/share/{token}/{name}"
SETTINGS = "/settings"
CLIENTS = "/clients"
CLIENTS_SEEDING = "/clients/seeding"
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

PEER_JOIN = "/peers/join"
PEER_NODES = "/peers/nodes"
PEER_LOCATION = "/peers/location"
PEER_REPORTS = "/peers/reports"
PEER_LISTING = "/peers/files/{id}"
PEER_DATA = "/peers/files/{id}/{index}"
PEER_DIGESTS = "/peers/files/{id}/{index}/digests"
PEER_BATCH = "/peers/batch"
PEER_RELAY = "/peers/relay/{id}"
PEER_ROWS = "/peers/rows"
PEER_CHECK = "/peers/tasks/{id}/check"
PEER_CHECK_SHARED = "/peers/folders/{id}/check"
PEER_CONFIRM = "/peers/confirm"
PEER_DOCUMENT = "/peers/documents/{digest}"

SERVER_NAME = "ariacluster"
"""`Server` header of every response."""

DEFAULT_PORT = 8000
DEFAULT_UI_PORT = 8080
DEFAULT_TLS_PORT = 8443
DEFAULT_LIMIT = 100
MAX_LIMIT = 1000

MAX_BATCH = 10_000
"""Tasks in one request to `TASKS_BATCH` or `TASKS_IMPORT`."""

MAX_WATCHED = 1_000
"""Tasks that one subscription to `EVENTS` can follow."""

SORTS = ("created", "active", "name", "size", "progress", "speed", "priority", "status", "updated", "node", "tag")
"""Sort keys of `TASKS`; a leading `-` reverses the order. `created` is the order of submission, and
`-active` has running tasks first, then the newest. `node` and `tag` group the tasks, with the running ones first."""

TASK_ACTIONS = ("pause", "resume", "retry", "cancel", "verify", "stop-seeding")
"""Actions without a request body."""

DESTRUCTIVE_ACTIONS = ("cancel", "remove", "delete")
"""Actions that can't be undone, and so refuse a selection that may not be what the user means."""

TASK_BULK_ACTIONS = ("pause", "resume", "retry", "cancel", "verify", "remove", "delete", "move", "copy", "edit")
"""`delete` also deletes the files."""

IDEMPOTENCY_KEY = "Idempotency-Key"
STALE = "X-AriaCluster-Stale"
"""`true` in responses from the node's copy of the state while it has no leader, so that the data may be outdated."""

EXPOSED_SECRET = "X-AriaCluster-Exposed-Secret"
"""`true` in the response to a request that has stored a cookie, login or token in an open cluster that others can join."""

CLIENT = "X-AriaCluster-Client"
"""Name of the client, such as `web` or `cli@laptop`. The history shows it with its address."""

WEB_LOGIN_LINK = "/owner"
"""The page of the web app that takes a link from `LOGIN_LINKS`."""

OWNER_TOKEN = "X-AriaCluster-Owner"
"""Proves that a request comes from the node's own user on its machine; see `client.local_nodes`. A program that acts for
others sends the same token as `Authorization: Bearer`, which doesn't permit links to this machine."""

OUTGOING = "X-AriaCluster-Outgoing"
"""Marks a request that a node sends for a download or a notification, if it could pass for that of a user. Somebody else
chooses its target, so nodes let it only read."""

PEER_CLUSTER = "X-AriaCluster-Cluster"
"""Fingerprint of the cluster for which a node sends a request. It keeps its certificate when it moves to another one."""

MODIFIED = "X-AriaCluster-Modified"
"""Modification time of a finished file in ns since the epoch. `Last-Modified` only has seconds."""

PROBLEM_CODE = "X-AriaCluster-Code"
"""Error code of a refused WebSocket, whose response body clients cannot read."""
