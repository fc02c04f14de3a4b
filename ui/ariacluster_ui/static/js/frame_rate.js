// Limit how often the page is redrawn, because each frame costs CPU time, however little has changed.
// The server pushes once per second. A push with a new status is applied at once. Mere progress is held back, and
// applied with every second push, or with every fourth while the user does nothing.
import * as updates from "ariacluster/state.js";

// While the user is active, progress is drawn once in this many pushes.
const PROGRESS_INTERVAL = 2;
// The charts get new points once in this many pushes, as in live_updates.py. Drawing them costs more than all the rest.
const CHART_INTERVAL = 4;
const IDLE_AFTER_MS = 10000;

let lastInput = performance.now();
let held = []; // the pushes that have not been applied yet

for (const name of ["pointermove", "pointerdown", "keydown", "wheel"])
  addEventListener(name, () => (lastInput = performance.now()), { passive: true, capture: true });

// Whether the message says that the cluster has started or stopped downloading.
function startsOrStops({ type, down }) {
  return type === "summary" && Boolean(down) !== Boolean(updates.state.summary.down);
}

// Whether the message adds an arrow to the map, or removes one. Only a new flow comes with its `source`.
function changesArrows({ type, set, removed }) {
  return type === "flows" && (removed.length > 0 || Object.values(set).some((flow) => flow.source));
}

// Whether the message has more than progress, and so must be shown at once.
const isNews = (message) =>
  ["nodes", "task"].includes(message.type) ||
  message.rows?.some((row) => row.status) ||
  startsOrStops(message) ||
  changesArrows(message);

function flush() {
  for (const [sequence, messages] of held) updates.push(sequence, messages);
  held = [];
}

// Take a numbered push from the server, and apply it now or hold it back.
export function push(sequence, messages) {
  updates.state.socketConnected = true;
  updates.expectPush();
  held.push([sequence, messages]);
  const idle = performance.now() - lastInput > IDLE_AFTER_MS;
  if (sequence % (idle ? CHART_INTERVAL : PROGRESS_INTERVAL) === 0 || messages.some(isNews)) flush();
}

// Take a message that the server has sent outside of a push. The held pushes are older, so they are applied first.
export function receive(message) {
  flush();
  updates.receive(message);
}
