// The state of the cluster, shared by all components, and the messages that change it (ariacluster_ui/live_updates.py).
import { markRaw, reactive, toRaw } from "vue";
import { url } from "ariacluster/browser/url.js";
import { t } from "ariacluster/i18n.js";

const SPEED_POINTS = 300;
const MAX_HISTORY = 200;
const MAX_TASK_POINTS = 60;
const MAX_QUEUED = 20;
const MAX_SILENCE_MS = 8000;
const REORDER_INTERVAL = 10; // pushes

export const state = reactive({
  sequence: 0, // of the last push
  ready: false, // whether a snapshot was loaded
  now: Date.now() / 1000, // clock of the server, in seconds
  summary: {},
  nodes: {}, // by id: what rarely changes
  nodeStats: {}, // by id: load, slots, disk
  nodeSpeeds: {}, // by id: [down, up]
  fastest: [],
  taskSpeeds: {}, // last speeds of the fastest downloads, by id
  history: [], // newest first
  speedHistory: { time: 0, down: [], up: [], nodes: {} }, // last five minutes, one point per second
  backgroundSpeed: null, // the only figure that a tab in the background gets
  socketConnected: true, // to the web app's server
  disconnectedAt: 0,
  theme: window.AC_THEME || "auto",
  dark: false,
  phone: false,
  reducedMotion: matchMedia("(prefers-reduced-motion: reduce)").matches,
  toasts: [],
  unsavedSettings: null, // edits, by the name of the setting
});

// -- messages

const SHARED_TYPES = new Set(["summary", "nodes", "node_stats", "fastest", "history"]); // a snapshot has them, too
const handlers = {
  summary(message) {
    // Only components that show a changed field are drawn again.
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
    state.nodeSpeeds = message.speeds;
    if (message.history) addSpeeds(message.history);
  },
  // Rows keep their places for some seconds, so that they can be read and clicked.
  fastest(message) {
    const rows = new Map(message.rows.map((row) => [row.id, row]));
    const kept =
      state.sequence % REORDER_INTERVAL === 0 ? [] : state.fastest.map((row) => rows.get(row.id)).filter(Boolean);
    const keptIds = new Set(kept.map((row) => row.id));
    state.fastest = [...kept, ...message.rows.filter((row) => !keptIds.has(row.id))];
    updateTaskSpeeds();
  },
  history(message) {
    const newest = state.history[0]?.seq ?? 0;
    const added = message.rows.filter((row) => row.seq > newest).reverse();
    if (added.length) state.history = [...added, ...state.history].slice(0, MAX_HISTORY);
  },
};

// Handle messages of a type; returns a function that stops it.
export function onMessage(type, handler) {
  handlers[type] = handler;
  return () => {
    if (handlers[type] === handler) delete handlers[type];
  };
}

// A message for this tab only.
export const receive = (message) => handlers[message.type]?.(message);

// The changes of the last second. A gap in the sequence means that some were lost: load everything again.
export function push(sequence, messages) {
  if (loading) {
    // There is no snapshot while the node doesn't answer, because it checks every request. The user must see why.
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
    // The snapshot was newer. Messages of the page are sent only once: keep them.
    messages.filter((message) => !SHARED_TYPES.has(message.type)).forEach(receive);
    return;
  }
  state.sequence = sequence;
  // The nodes first, then what refers to them.
  const order = { summary: 0, nodes: 1 };
  messages.sort((a, b) => (order[a.type] ?? 2) - (order[b.type] ?? 2)).forEach(receive);
}

function mergeRows(rows, message) {
  for (const [id, row] of Object.entries(message.set)) rows[id] = Object.assign(rows[id] || {}, row);
  for (const id of message.removed) delete rows[id];
}

// The new points end at `time`, and replace the known ones where they overlap.
function addSpeeds({ time, down, up, nodes }) {
  const known = state.speedHistory;
  const join = (old, added) =>
    Array.from({ length: SPEED_POINTS }, (_, i) => added.at(i - SPEED_POINTS) ?? old?.[i + time - known.time] ?? 0);
  state.speedHistory = markRaw({
    time,
    down: join(known.down, down),
    up: join(known.up, up),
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

let loading = null;
let queue = []; // pushes that arrive while a snapshot is loading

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
  // The page requests the first one in its <head>, while the scripts are still loading.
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
  state.nodeSpeeds = snapshot.node_speeds;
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

// A machine that loses power doesn't close the socket, which would notice that only after half a minute.
let silenceTimer = null;
export function expectPush() {
  clearTimeout(silenceTimer);
  if (!document.hidden) silenceTimer = setTimeout(() => disconnect(Date.now() - MAX_SILENCE_MS), MAX_SILENCE_MS);
}
document.addEventListener("visibilitychange", expectPush);

function disconnect(atMs) {
  if (state.socketConnected) state.disconnectedAt = atMs / 1000;
  state.socketConnected = false;
}

// NiceGUI creates the socket after this module is loaded.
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
  socket.on("disconnect", checkLogin);
  socket.on("connect_error", checkLogin);
}

// -- login

// The server answers the reload with the login form, which leads back to this page.
function reloadIfLoggedOut(response) {
  if (response.status === 401) location.reload();
}

// A WebSocket doesn't tell why it was closed or refused.
function checkLogin(reason) {
  if (unloading && !(reason instanceof Error)) return; // the browser closes the socket when the user leaves
  fetch(url("/ui/state"), { cache: "no-store" }).then(reloadIfLoggedOut, () => {});
}

export async function logOut() {
  const response = await fetch(url("/logout"), { method: "POST" }).catch(() => null);
  if (response?.ok) location.reload();
  else showToast({ text: t("account.logout_failed"), tone: "error" });
}

// -- toasts

let toastCount = 0;

// {text, tone, seconds, id, action, link}: with an `action`, the toast has a button with that label. With a `link`
// ({path, label}), it has one that opens this page.
export function showToast(options) {
  toastCount += 1;
  const toast = { tone: "plain", id: `toast-${toastCount}`, seconds: options.action ? 8 : 5, ...options };
  state.toasts = [...state.toasts.filter((other) => other.id !== toast.id), toast].slice(-3);
  setTimeout(() => dismissToast(toast.id), toast.seconds * 1000);
}

export function dismissToast(id) {
  state.toasts = state.toasts.filter((toast) => toast.id !== id);
}
