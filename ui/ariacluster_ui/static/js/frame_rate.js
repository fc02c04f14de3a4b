// Each frame costs CPU time, however little has changed. New states are drawn at once, but progress only with every
// second push, and only with the charts while the user does nothing.
import * as updates from "ariacluster/state.js";

const PROGRESS_INTERVAL = 2; // pushes
const CHART_INTERVAL = 4; // pushes, as in live_updates.py; drawing the charts costs more than everything else together
const IDLE_AFTER_MS = 10000;

let lastInput = performance.now();
let held = [];

for (const name of ["pointermove", "pointerdown", "keydown", "wheel"])
  addEventListener(name, () => (lastInput = performance.now()), { passive: true, capture: true });

const startsOrStops = ({ type, down }) => type === "summary" && !down !== !updates.state.summary.down;
const isNews = (message) =>
  ["nodes", "task"].includes(message.type) || message.rows?.some((row) => row.status) || startsOrStops(message);

function flush() {
  for (const [sequence, messages] of held) updates.push(sequence, messages);
  held = [];
}

export function push(sequence, messages) {
  updates.state.socketConnected = true;
  updates.expectPush();
  held.push([sequence, messages]);
  const idle = performance.now() - lastInput > IDLE_AFTER_MS;
  if (sequence % (idle ? CHART_INTERVAL : PROGRESS_INTERVAL) === 0 || messages.some(isNews)) flush();
}

// Messages must not overtake pushes.
export function receive(message) {
  flush();
  updates.receive(message);
}
