// Limit how often the page is redrawn, because each frame costs CPU time, however little has changed.
// The server pushes once per second. A push with a new status is applied at once. Mere progress is held back, and
// applied with every second push, or with every fourth while the user does nothing.
import * as updates from "@/state.js";

// While the user is active, progress is drawn once in this many pushes.
const PROGRESS_INTERVAL = 2;
// The charts get new points once in this many pushes, as in live_updates.py. Drawing them costs more than all the rest.
const CHART_INTERVAL = 4;
const IDLE_AFTER_MS = 10000;

let lastInput = performance.now();
let held = []; // the pushes that have not been applied yet

for (const name of ["pointermove", "pointerdown", "keydown", "wheel"])
  addEventListener(name, () => (lastInput = performance.now()), { passive: true, capture: true });

// Whether the cluster has started or stopped downloading, somebody waits to get in, or the problems have changed,
// as in a failover's countdown.
function isNewSummary({ down, codes, problems }) {
  const shown = updates.state.summary;
  if (Boolean(down) !== Boolean(shown.down)) return true;
  return JSON.stringify([codes, problems]) !== JSON.stringify([shown.codes, shown.problems]);
}

// Whether the message has more than progress, and so must be shown at once.
function isNews(message) {
  switch (message.type) {
    case "nodes":
    case "task":
      return true;
    case "summary":
      return isNewSummary(message);
    case "flows": // Only a new flow comes with its `source`.
      return message.removed.length > 0 || Object.values(message.set).some((flow) => flow.source);
    case "tasks_changed": // These rows have only the fields that have changed.
      return message.rows.some((row) => row.status);
    default:
      return false;
  }
}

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
