// Shorten the history to one line for each outcome. Repeated entries become one line with a count, and the earlier
// steps of a download, such as "added" or "retried", are hidden once it has a result.
import { format, t, translate } from "ariacluster";
import template from "ariacluster/activity/outcomes.vue";

const ATTEMPTS = new Set(["task_attempt_failed", "task_error"]);
const RESULTS = new Set(["task_completed", "task_failed", "task_canceled"]);
const STEPS = new Set(["task_submitted", "task_retried", "task_restarted", ...ATTEMPTS]);

// Return a key that is equal for the entries that share a line. The failed attempts of a download share one even if
// they ran on different nodes, or failed with different errors.
const identityOf = (row) =>
  JSON.stringify(ATTEMPTS.has(row.kind) ? [row.kind, row.to] : [row.kind, row.to, row.text, row.client]);

// Merge history rows, the newest first, into lines. Each line is the newest of its rows, and `times` is their number.
export function foldEvents(rows) {
  const lines = new Map(); // by the result of `identityOf`
  const latest = new Map(); // the newest line with a result or a failed attempt, by task id
  for (const row of rows) {
    const identity = identityOf(row);
    const later = latest.get(row.task);
    if (lines.has(identity)) {
      lines.get(identity).times += 1;
    } else if (later && STEPS.has(row.kind)) {
      later.client ||= row.client;
    } else {
      const line = { ...row, times: 1 };
      lines.set(identity, line);
      if (row.task && !later && (RESULTS.has(row.kind) || ATTEMPTS.has(row.kind))) latest.set(row.task, line);
    }
  }
  return [...lines.values()];
}

// The sentence of a line, with its subject in bold.
export const EventText = {
  props: { line: Object },
  computed: { parts: ({ line }) => format.splitAround(translate(line.text), line.name) },
  methods: { t },
  template,
};
