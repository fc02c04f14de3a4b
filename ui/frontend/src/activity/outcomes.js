// Shorten the history to one line for each outcome. Neighbors that repeat become one line with a count, and the earlier
// steps of a download, such as "added" or "retried", are hidden once it has a result.
import { nodeName } from "@/index.js";

const ATTEMPTS = new Set(["task_attempt_failed", "task_error"]);
const RESULTS = new Set(["task_completed", "task_failed", "task_canceled"]);
const STEPS = new Set(["task_submitted", "task_retried", ...ATTEMPTS]);
const TAKEOVERS = new Set(["task_continued", "task_restarted"]);
const MAX_TAKEOVER_LINES = 2; // More takeovers of one kind and node share a line.
const FAILOVER_S = 60; // Takeovers within this time belong to one failover.

// Return a key that is equal for the entries that share a line. The failed attempts of a download share one even if
// they ran on different nodes, or failed with different errors.
const identityOf = (row) =>
  JSON.stringify(ATTEMPTS.has(row.kind) ? [row.kind, row.to] : [row.kind, row.to, row.text, row.client]);

// Replace the many takeovers of one failover with a row that counts them. The rows come with the newest first.
function foldTakeovers(rows) {
  const groupOf = new Map();
  const open = new Map(); // the latest group of takeovers, by kind and node
  for (const row of rows.filter(({ kind }) => TAKEOVERS.has(kind))) {
    const key = `${row.kind} ${row.node}`;
    if (!open.has(key) || open.get(key)[0].at - row.at >= FAILOVER_S) open.set(key, []);
    open.get(key).push(row);
    groupOf.set(row, open.get(key));
  }
  return rows.flatMap((row) => {
    const group = groupOf.get(row) ?? [];
    if (group.length <= MAX_TAKEOVER_LINES) return row;
    if (row !== group[0]) return [];
    const n = group.reduce((sum, { count }) => sum + count, 0);
    const name = nodeName(row.node);
    const text = `event.${row.kind} ${JSON.stringify({ n, node: name })}`;
    return { ...row, text, name, task: null, to: "/downloads" };
  });
}

// Merge history rows, the newest first, into lines. Each line is the newest of its rows, and `times` is their number.
export function foldEvents(rows) {
  const lines = [];
  const latest = new Map(); // the newest line with a result or a failed attempt, by task id
  for (const row of foldTakeovers(rows)) {
    const later = latest.get(row.task);
    // The attempts of a download belong together, even if those of other downloads lie between them.
    const previous = ATTEMPTS.has(row.kind) && later ? later : lines.at(-1);
    if (previous && identityOf(previous) === identityOf(row)) {
      previous.times += 1;
    } else if (later && STEPS.has(row.kind)) {
      later.client ||= row.client;
    } else {
      // Provisional entries have no numbers of their own.
      lines.push({ ...row, times: 1, key: row.provisional ? `provisional ${lines.length}` : row.seq });
      if (row.task && !later && (RESULTS.has(row.kind) || ATTEMPTS.has(row.kind))) latest.set(row.task, lines.at(-1));
    }
  }
  return lines;
}
