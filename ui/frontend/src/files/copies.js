// The copies of a download's files and its transfers (`copy_rows` in presenters/tasks.py),
// and whether they can be read.
import { absenceOf, fileUrl, format, nodeName, state, t, translate } from "@/index.js";

const VIEWABLE = /\.(mp4|m4v|webm|mkv|mov|mp3|m4a|m4b|flac|ogg|opus|wav|jpe?g|png|gif|webp|avif|pdf|txt)$/i;
// The icon and color of each state of a copy, the most important state first.
export const COPY_STATES = {
  failed: { icon: "x", tone: "error" },
  damaged: { icon: "triangle-alert", tone: "error" },
  running: { icon: "arrow-right", tone: "seeding" },
  verifying: { icon: "shield", tone: "accent" },
  waiting: { icon: "clock", tone: "warn" },
  away: { icon: "unplug", tone: "warn" },
  offline: { icon: "cloud-off", tone: "plain" },
  unreachable: { icon: "unplug", tone: "warn" },
  asleep: { icon: "moon", tone: "plain" },
  stopped: { icon: "power-off", tone: "plain" },
  dropping: { icon: "trash-2", tone: "plain" },
  temporary: { icon: "log-out", tone: "plain" },
  stored: { icon: "check", tone: "ok" },
};

// Whether a browser can show or play the file, judging by its extension.
export const isViewable = (path) => VIEWABLE.test(path);

export const isOnline = ({ node }) => state.nodes[node]?.status !== "offline";

const isReadable = (copy) => copy.intact && isOnline(copy);

// Whether the task was completed, but no node has its files any more.
export const isLost = (task) => task.lost;

// Return the URL of a task's file, or of a zip archive if it has several. It is empty if no node can send them.
export function downloadUrl({ id, copies, group, file_count: count }) {
  if (!count || !copies.some(isReadable)) return "";
  const isSingleFile = count === 1 && !group;
  return fileUrl(id, isSingleFile ? 1 : 0);
}

// The URL that opens a single finished file in the browser. Empty if a browser can't show it.
export function viewUrl(task) {
  const path = task.file_count === 1 && !task.group && task.copies.find(isReadable)?.path;
  return path && isViewable(path) ? `${downloadUrl(task)}?inline=true` : "";
}

// Whether all nodes that have the files are offline.
export const isAway = ({ copies }) => copies.some((copy) => copy.intact) && !copies.some(isReadable);

// Return a sentence that names the offline node with the task's files. It is empty if the files can be read.
export function awayText(task) {
  if (!isAway(task)) return "";
  const { node } = task.copies.find((copy) => copy.intact);
  const seen = state.nodeStats[node]?.seen;
  const since = seen ? ` ${t("files.seen", { time: format.age(state.now - seen) })}` : "";
  return t("files.away_until", { node: nodeName(node), status: absenceOf(node) }) + since;
}

// Whether a copy waits for a node that has not failed, but is, for example, asleep or stopped.
const isNormalWait = (copy) => copy.state === "waiting" && state.nodes[copy.node].shown_status !== "offline";

// Add the icon, color and texts to a copy. On a node that is not online, a good copy shows the node's status instead.
export function describe(copy) {
  const showsNodeStatus = !isOnline(copy) && (copy.intact || isNormalWait(copy));
  const name = showsNodeStatus ? state.nodes[copy.node].shown_status : copy.state;
  const percent = "percent" in copy ? format.wholePercent(Math.floor(copy.percent)) : "";
  const reason = translate(copy.reason) || (name === "temporary" ? t("copies.temporary_help") : "");
  return { ...copy, ...COPY_STATES[name], state: name, label: t(`copies.state.${name}`), progress: percent, reason };
}

// Whether the user can remove a node's copy: it is not leaving already, and another node has one that stays.
export function canRemoveCopy({ copies }, node) {
  const staying = copies.filter((copy) => !["temporary", "dropping"].includes(copy.state));
  return staying.some((copy) => copy.node === node) && staying.some((copy) => copy.node !== node && copy.intact);
}
