// Where the files of a completed download are, and whether they can be reached now.
import { fileUrl, format, nodeName, state, t } from "ariacluster";

const VIEWABLE = /\.(mp4|m4v|webm|mkv|mov|mp3|m4a|m4b|flac|ogg|opus|wav|jpe?g|png|gif|webp|avif|pdf|txt)$/i;

export const isViewable = (path) => VIEWABLE.test(path); // in a browser

export const isOnline = ({ node }) => state.nodes[node]?.status !== "offline";

// The URL of the file, or of a zip archive if there are several. Empty if no node can send them.
export const downloadUrl = ({ id, locations, file_count: count }) =>
  count && locations.some(isOnline) ? fileUrl(id, count === 1 ? 1 : 0) : "";

// Empty unless all nodes that have the files are offline.
export function awayText({ locations }) {
  if (!locations.length || locations.some(isOnline)) return "";
  const [{ node }] = locations;
  const seen = state.nodeStats[node]?.seen;
  const since = seen ? ` ${t("files.seen", { time: format.age(state.now - seen) })}` : "";
  return t("files.away_until", { node: nodeName(node) }) + since;
}
