// The texts and states of a download that its row and its page share.
import { format, nodeName, t } from "@/index.js";
import { targetName } from "@/controls/save_to.js";
import { isAway, isLost, isOnline } from "@/files/copies.js";
import { ASSIGNED } from "@/task_states.js";

// Return a group's progress, such as "12 of 40 files". It counts failed files at once, because the group itself fails
// only when nothing else is left to do.
export function groupProgress({ status, group: { count, states } }) {
  if (states.completed === count) return t("picker.files", { n: count });
  const done = t("folder.progress", { done: states.completed || 0, n: count });
  return states.failed && status !== "failed" ? `${done} · ${t("folder.failed", { n: states.failed })}` : done;
}

export const totalSize = (task) => (task.group?.unsized ? "≈ " : "") + format.size(task.total);

export const timeLeft = (task) => format.timeLeft(task.done, task.group?.unsized ? 0 : task.total, task.speed);

export const isRunning = (task) =>
  !task.verifying && (task.status === "downloading" || (task.status === "delivering" && task.speed > 0));

// Whether a download is assigned to an offline node. It keeps its status until the cluster gives it to another node.
export const isStranded = (task) => ASSIGNED.includes(task.status) && !isOnline(task);

// Return a sentence about the transfer of finished files to their target, such as "Downloaded. Waiting for nas."
export function deliveryText({ delivery, verifying }) {
  if (!delivery) return "";
  const nodes = delivery.targets.map(targetName).join(", ");
  if (verifying) return t("task.delivery.verifies", { nodes });
  return t(delivery.waits ? "task.delivery.waits" : "task.delivery.runs", { nodes });
}

// Return the label of an action.
// A label may name the node that has the files, which need not be the one that serves this page.
export const actionText = (action, task) => t(`task.do.${action}`, { node: nodeName(task?.copies[0]?.node) });

export function statusPill(task, icon, tone) {
  if (isStranded(task)) return { icon: "cloud-off", tone: "warn", text: t("tasks.stranded") };
  if (task.status === "completed" && task.seeding?.status === "active")
    return { icon: "arrow-up", tone: "seeding", text: t("state.seeding") };
  if (isLost(task)) return { icon: "triangle-alert", tone: "error", text: t("files.missing") };
  if (task.status === "completed" && isAway(task))
    return { icon: "cloud-off", tone: "plain", text: t("state.completed") };
  if (task.verifying) return { icon: "shield", tone: "accent", text: t("state.verifying") };
  return { icon, tone, text: t(`state.${task.status}`) };
}

// Return the time that a download still needs or, with `showsAge`, the time since its last change.
export function timeText(task, minute, showsAge) {
  if (showsAge) return format.ago(minute - task.updated);
  return isRunning(task) ? timeLeft(task) : "";
}
