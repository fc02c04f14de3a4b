// The state of the cluster, shared by all components, and the messages that change it (ariacluster_ui/live_updates.py).
import { markRaw, reactive, toRaw } from "vue";
import { url } from "@/browser/url.js";

const SPEED_POINTS = 300; // The speed charts have one point per second, for five minutes.
const MAX_HISTORY = 200;
const MAX_TASK_POINTS = 60; // the most points in the small speed chart of one of the fastest downloads
const MAX_QUEUED = 20; // the most pushes that are kept while a snapshot is loading
const MAX_SILENCE_MS = 8000; // After this long without a push, the connection counts as lost.
const REORDER_INTERVAL = 10; // The fastest downloads are sorted again once in this many pushes.

// The ends of flows that are not nodes, as in ariacluster/protocol/cluster_resources.py.
export const INTERNET = "internet";
export const CLIENTS = "clients";

export const state = reactive({
  sequence: 0, // the number of the latest push that was applied
  ready: false, // whether a snapshot was loaded
  now: Date.now() / 1000, // clock of the server, in seconds
  summary: {},
  nodes: {}, // the facts about each node that rarely change, by id
  nodeStats: {}, // the load, used slots and disk space of each node, by id
  flows: {}, // the traffic from one place to another, which the map draws as arrows
  fastest: [],
  taskSpeeds: {}, // last speeds of the fastest downloads, by id
  history: [], // the rows of the latest history entries, the newest first
  speedHistory: { time: 0, down: [], up: [], lan: [], nodes: {} }, // last five minutes, one point per second
  backgroundSpeed: null, // the download speed while the tab is hidden and gets no summary; otherwise null
  isExpired: false, // whether the server has forgotten this page, after a restart or a long outage
  socketConnected: true, // whether the WebSocket to the web app's server is open
  disconnectedAt: 0,
  ticket: "", // the secret with which this page logs in at another node if its own fails (ariacluster_ui/tickets.py)
  theme: window.AC_THEME || "auto",
  dark: false,
  phone: false,
  reducedMotion: matchMedia("(prefers-reduced-motion: reduce)").matches,
  toasts: [],
  modals: [], // the open Modal components, the topmost last
  actionsUnderWay: 0,
  isLoggingOut: false,
  unsavedSettings: null, // the `changes` in the settings form and the values they are `basedOn`, by setting; or null
});

// -- messages

// The types of the messages that are the same for all tabs. A snapshot contains their data, too.
const SHARED_TYPES = new Set(["summary", "nodes", "node_stats", "flows", "fastest", "history"]);
const handlers = {
  summary(message) {
    // Assign only the changed fields, so that Vue redraws only the components that show them.
    for (const [name, value] of Object.entries(message))
      if (JSON.stringify(value) !== JSON.stringify(toRaw(state.summary)[name])) state.summary[name] = value;
    state.now = message.now;
    state.backgroundSpeed = null;
  },
  nodes(message) {
    mergeRows(state.nodes, message);
    for (const id of message.removed) delete state.nodeStats[id];
  },
  node_stats(message) {
    mergeRows(state.nodeStats, message);
    if (message.history) addSpeeds(message.history);
  },
  flows({ set, removed }) {
    const rows = Object.entries(set).map(([key, row]) => [key, typeof row === "number" ? { speed: row } : row]);
    mergeRows(state.flows, { set: Object.fromEntries(rows), removed });
  },
  // The rows of the fastest downloads keep their places for some seconds, so that the user can read and click them.
  fastest(message) {
    const rows = new Map(message.rows.map((row) => [row.id, row]));
    const kept =
      state.sequence % REORDER_INTERVAL === 0 ? [] : state.fastest.map((row) => rows.get(row.id)).filter(Boolean);
    const keptIds = new Set(kept.map((row) => row.id));
    state.fastest = [...kept, ...message.rows.filter((row) => !keptIds.has(row.id))];
    updateTaskSpeeds();
  },
  dismiss_toast: ({ id }) => dismissToast(id),
  ticket(message) {
    state.ticket = message.ticket;
  },
  history({ rows, whole }) {
    const numbered = state.history.filter((row) => !row.provisional);
    const newest = Math.max(0, ...numbered.map((row) => row.seq));
    const added = rows.filter((row) => whole || row.seq > newest).reverse();
    const kept = whole ? olderThan(added, numbered) : state.history;
    if (whole || added.length) state.history = [...added, ...kept].slice(0, MAX_HISTORY);
  },
};

// Return those history rows of `others` that were recorded before all of `rows`.
// The rows are not sorted by their numbers, because an event such as the loss of a node is recorded after its effects.
export function olderThan(rows, others) {
  const oldest = Math.min(...rows.filter((row) => !row.provisional).map((row) => row.seq));
  return others.filter((row) => row.seq < oldest);
}

// Register the only handler for the server's messages of a type. Return a function that removes the handler again.
export function onMessage(type, handler) {
  handlers[type] = handler;
  return () => {
    if (handlers[type] === handler) delete handlers[type];
  };
}

// Pass a message from the server to the handler for its type, if there is one.
export const receive = (message) => handlers[message.type]?.(message);

export const openAddDialog = () => receive({ type: "open_add_dialog" });

// Apply a push, which has the changes of the last second. A gap in the numbers means that pushes were lost, so the
// whole state is loaded again.
export function push(sequence, messages) {
  if (loading) {
    // While the node is down, no snapshot can load, because the node has to check the login of every request.
    // So take the error from the push, to show the user why the page waits.
    const { connected, error, age } = messages.find((message) => message.type === "summary") ?? {};
    if (connected === false) Object.assign(state.summary, { connected, error, age });
    queue.push([sequence, messages]);
    if (queue.length > MAX_QUEUED) queue.shift();
  } else if (sequence > state.sequence + 1 || !state.ready) {
    queue.push([sequence, messages]);
    loadSnapshot();
  } else {
    apply(sequence, messages);
  }
}

function apply(sequence, messages) {
  if (sequence <= state.sequence) {
    // The snapshot is newer than this push. But a snapshot lacks the page's own messages, so those are still applied.
    messages.filter((message) => !SHARED_TYPES.has(message.type)).forEach(receive);
    return;
  }
  state.sequence = sequence;
  // Apply the summary and the nodes first, because the other messages refer to nodes.
  const order = { summary: 0, nodes: 1 };
  messages.sort((a, b) => (order[a.type] ?? 2) - (order[b.type] ?? 2)).forEach(receive);
}

function mergeRows(rows, message) {
  for (const [id, row] of Object.entries(message.set)) rows[id] = Object.assign(rows[id] || {}, row);
  for (const id of message.removed) delete rows[id];
}

// Add new points to the speed charts. The last new point is for `time`.
// New points replace known ones for the same second.
function addSpeeds({ time, down, up, lan, nodes }) {
  const known = state.speedHistory;
  const elapsedSeconds = time - known.time;
  const join = (old, added) =>
    Array.from({ length: SPEED_POINTS }, (_, i) => added.at(i - SPEED_POINTS) ?? old?.[i + elapsedSeconds] ?? 0);
  state.speedHistory = markRaw({
    time,
    down: join(known.down, down),
    up: join(known.up, up),
    lan: join(known.lan, lan),
    nodes: Object.fromEntries(Object.entries(nodes).map(([id, row]) => [id, join(known.nodes[id], row)])),
  });
}

function updateTaskSpeeds() {
  state.taskSpeeds = Object.fromEntries(
    state.fastest.map((row) => [
      row.id,
      [...(state.taskSpeeds[row.id] || [row.speed]), row.speed].slice(-MAX_TASK_POINTS),
    ]),
  );
}

// -- snapshots

let loading = null; // the promise of the snapshot that is loading, or null
let queue = []; // pushes that arrive while a snapshot is loading

// Load the whole state from the server, and retry until that works. Then apply the pushes that have arrived meanwhile.
export function loadSnapshot() {
  loading ||= (async () => {
    for (let pause = 500; ; pause = Math.min(5000, pause * 2)) {
      try {
        await fetchSnapshot();
        break;
      } catch {
        if (unloading) return;
        await new Promise((done) => setTimeout(done, pause));
      }
    }
    const queued = queue;
    queue = [];
    loading = null;
    for (const [sequence, messages] of queued) apply(sequence, messages);
  })();
  return loading;
}

async function fetchSnapshot() {
  // The page requests the first snapshot in its <head>, while the scripts are still loading.
  const early = window.AC_SNAPSHOT;
  window.AC_SNAPSHOT = null;
  const response = (await early) || (await fetch(url("/ui/state"), { cache: "no-store" }));
  reloadIfLoggedOut(response);
  if (!response.ok) throw new Error(`snapshot: HTTP ${response.status}`);
  const snapshot = await response.json();
  addSpeeds(snapshot.speed_history);
  state.summary = snapshot.summary;
  state.now = snapshot.summary.now || state.now;
  state.nodes = snapshot.nodes;
  state.nodeStats = snapshot.node_stats;
  state.flows = snapshot.flows;
  state.fastest = snapshot.fastest;
  state.history = snapshot.history.reverse();
  state.sequence = snapshot.sequence;
  state.ready = true;
  updateTaskSpeeds();
}

// -- connection to the web app's server

let unloading = false;
addEventListener("beforeunload", () => {
  unloading = true;
});

let silenceTimer = null;

// Report a lost connection unless another push arrives soon. A machine that loses power doesn't close the socket,
// and Socket.IO would notice that only after half a minute.
export function expectPush() {
  clearTimeout(silenceTimer);
  if (!document.hidden) silenceTimer = setTimeout(() => disconnect(Date.now() - MAX_SILENCE_MS), MAX_SILENCE_MS);
}
document.addEventListener("visibilitychange", expectPush);

function disconnect(atMs) {
  if (state.socketConnected) state.disconnectedAt = atMs / 1000;
  state.socketConnected = false;
}

// Keep `state.socketConnected` up to date. NiceGUI creates the socket after this module is loaded, so wait for that.
export function watchSocket() {
  const socket = window.socket;
  if (!socket) {
    setTimeout(watchSocket, 200);
    return;
  }
  socket.on("connect", () => {
    state.socketConnected = true;
  });
  socket.on("disconnect", () => disconnect(Date.now()));
  // The connection may have broken before this function has found the socket.
  socket.on("connect_error", () => disconnect(Date.now()));
  socket.on("connect_error", () => (state.isExpired = !socket.active));
  socket.on("disconnect", checkLogin);
  socket.on("connect_error", checkLogin);
}

// -- login

// Reload the page if the response says that the login has ended.
// The server then shows the login page, which leads back here.
function reloadIfLoggedOut(response) {
  // The socket closes before `logOut` has its answer. A reload would lose that answer, which deletes the cookie.
  if (response.status === 401 && !state.isLoggingOut) location.reload();
}

// Ask the server over HTTP whether the login has ended, because a WebSocket doesn't tell why it was closed or refused.
function checkLogin(reason) {
  if (unloading && !(reason instanceof Error)) return; // The browser closes the socket when the user leaves.
  fetch(url("/ui/state"), { cache: "no-store" }).then(reloadIfLoggedOut, () => {});
}

// -- toasts

let toastCount = 0;

// Show a short message for some seconds. The options are:
//   text, tone, seconds: The message, its color ("plain", "ok" or "error"), and how long it stays.
//   id: A toast replaces an earlier one with the same id.
//   action: The label of an Undo button.
export function showToast(options) {
  toastCount += 1;
  const toast = { tone: "plain", id: `toast-${toastCount}`, seconds: options.action ? 8 : 5, ...options };
  state.toasts = [...state.toasts.filter((other) => other.id !== toast.id), toast].slice(-3);
  setTimeout(() => dismissToast(toast.id), toast.seconds * 1000);
}

export function dismissToast(id) {
  state.toasts = state.toasts.filter((toast) => toast.id !== id);
}
