// The color and the name of a node, and the color of the whole cluster.
import { state } from "@/state.js";

export const COLORS = 8;

export function nodeColor(id) {
  const node = state.nodes[id];
  return node ? `var(--ac-node-${node.color})` : "var(--ac-faint)";
}

export const nodeName = (id) => state.nodes[id]?.name || state.summary.removed_names?.[id] || id || "";

// Return the key of the word for why a node is away, such as "asleep" or "offline". Texts take it as `{status:text}`.
export const absenceOf = (id) => `absence.${state.nodes[id]?.shown_status}`;

// Whether a node is offline although it should be on. It is false while our own node is cut off and works standalone,
// because that node can't tell.
export const isMissing = (node) => node.shown_status === "offline" && !state.summary.alone;

// Return the color of the dot that sums up the cluster's health. Failed downloads don't count.
export function clusterTone() {
  const { problems = [], alone, private: isPrivate, leader } = state.summary;
  if (problems.some((problem) => problem.tone !== "plain")) return "warn";
  if (alone || isPrivate) return "plain";
  return leader === null || Object.values(state.nodes).some(isMissing) ? "warn" : "ok";
}
