// The parts that a node's card and its page share: its status, its menu and its figures.
import { chosenLanguage, format, isMissing, nodeColor, state, t, url } from "@/index.js";
import { carriedPreferences } from "@/browser/preferences.js";
import { CLIENTS, INTERNET } from "@/state.js";

const DEFAULT_PORT = /:8000$/;
const OFFLINE_ICONS = { offline: "cloud-off", asleep: "moon", stopped: "power-off" };

function statusPill(node) {
  const shown = node.shown_status;
  if (shown === "unreachable") return { tone: "warn", icon: "unplug", text: t("status.unreachable") };
  if (node.status === "offline")
    return { tone: isMissing(node) ? "error" : "plain", icon: OFFLINE_ICONS[shown], text: t(`status.${shown}`) };
  if (node.problem) return { tone: "warn", icon: "triangle-alert", text: t("status.problem") };
  if (shown === "draining") return { tone: "warn", icon: "inbox", text: t("status.draining") };
  if (shown === "drained") return { tone: "plain", icon: "inbox", text: t("status.drained") };
  if (node.leader) return { tone: "gold", icon: "crown", text: t("status.leader") };
  const busy = node.status === "busy";
  return { tone: busy ? "accent" : "ok", icon: busy ? "zap" : "check", text: t(`status.${node.status}`) };
}

// Return the items of a node's menu. `ownPage` is true on that node's own page, which needs no item that opens it.
export function nodeActions(node, ownPage) {
  const disabled = node.status === "offline";
  const items = [];
  if (!ownPage) items.push({ id: "open", icon: "arrow-right", text: t("node.open") });
  if (node.status === "draining") items.push({ id: "undrain", icon: "play", text: t("node.undrain") });
  else items.push({ id: "drain", icon: "inbox", text: t("node.drain"), help: t("node.drain_help"), disabled });
  items.push({ id: "limits", icon: "sliders-horizontal", text: t("node.limits") });
  if (node.role === "voter" && !node.leader)
    items.push({ id: "make_leader", icon: "crown", text: t("node.make_leader"), disabled });
  if (node.ui_port && !disabled)
    items.push({
      id: "web_app",
      icon: "external-link",
      text: t("node.web_app"),
      href: webAppUrl(node, `/nodes/${node.id}`),
    });
  items.push({ id: "remove", icon: "log-out", text: t("node.remove"), danger: true, separator: true });
  return items;
}

// Return the URL of a page in another node's web app, with the user's preferences in its fragment.
// `offline` is the id of the node whose failure makes the user switch, if any.
export function webAppUrl(node, path, offline = "") {
  const carried = new URLSearchParams({ language: chosenLanguage, offline, ...carriedPreferences() });
  return `${node.api_url.replace(/\d+$/, node.ui_port)}${path}#${carried}`;
}

export const largestFilesUrl = (name) => url(`/downloads?node=${encodeURIComponent(name)}&sort=-size`);

function uptimeText(node, stats) {
  if (node.status === "offline") return stats.seen ? t("node.seen", { ago: format.age(state.now - stats.seen) }) : "";
  if (stats.uptime === undefined) return "";
  // The uptime comes in whole minutes.
  return stats.uptime ? t("node.up", { time: format.age(stats.uptime) }) : t("node.just_started");
}

// Add up the flows of a node: from and to the internet, and from and to other nodes, in bytes per second.
function speedsOf(id) {
  const speeds = { down: 0, up: 0, received: 0, sent: 0 };
  for (const { source, target, speed } of Object.values(state.flows)) {
    if (target === id) speeds[source === INTERNET ? "down" : "received"] += speed;
    if (source === id && target !== CLIENTS) speeds[target === INTERNET ? "up" : "sent"] += speed;
  }
  return speeds;
}

// Return everything that the templates show about a node: its facts, its load,
// and the texts and colors derived from them.
export function nodeView(id) {
  const node = state.nodes[id];
  const stats = state.nodeStats[id] || {};
  const { down, up, received, sent } = speedsOf(id);
  const offline = node.status === "offline";
  const capacity = (stats.disks || []).reduce((sum, disk) => sum + disk.total, stats.disk);
  return {
    ...node,
    ...stats,
    down,
    up,
    lanText: t("node.lan", { received: format.speed(received), sent: format.speed(sent) }),
    offline,
    used: Math.min(stats.used || 0, node.slots),
    cpu: offline ? 0 : stats.cpu || 0,
    mem: offline ? 0 : stats.mem || 0,
    tone: state.summary.problems?.some((problem) => problem.full_disk === id) ? "error" : stats.tone,
    storedShare: capacity ? Math.min(1, stats.stored / capacity) : 0,
    diskUsed: stats.disk ? 1 - stats.free / stats.disk : 0,
    fill: offline ? "var(--ac-faint)" : nodeColor(id),
    letter: [...node.name][0]?.toUpperCase(),
    pill: statusPill(node),
    shortAddress: node.address.replace(DEFAULT_PORT, ""),
    uptimeText: uptimeText(node, stats),
    limit: node.down_limit ? format.speed(node.down_limit) : "",
  };
}
