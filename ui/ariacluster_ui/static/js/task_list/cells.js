// One row of the list of downloads, or a card on a phone.
// Each row is its own component, so that a change redraws only it.
import { Icon, NodeChip, format, nodeColor, nodeName, state, t, translate, url } from "ariacluster";
import { targetName } from "ariacluster/controls/save_to.js";
import { CopyPills, awayText, downloadUrl, isAway, isLost, isOnline } from "ariacluster/files/copies.js";
import { saveFiles } from "ariacluster/files/save.js";
import { ASSIGNED, FINAL } from "ariacluster/task_states.js";
import progressCellsTemplate from "ariacluster/task_list/progress_cells.vue";
import taskRowTemplate from "ariacluster/task_list/task_row.vue";

const KIND_ICONS = { magnet: "magnet", torrent: "magnet", metalink: "link", group: "folder" };
// The actions that repair a download. A row always shows the first one that it allows, as a button with a label.
const REPAIRS = ["accept_key", "add_folder", "log_in"];

// Return a group's progress, such as "12 of 40 files". It counts failed files at once, because the group itself fails
// only when nothing else is left to do.
export function groupProgress({ status, group: { count, states } }) {
  if (states.completed === count) return t("picker.files", { n: count });
  const done = t("folder.progress", { done: states.completed || 0, n: count });
  return states.failed && status !== "failed" ? `${done} · ${t("folder.failed", { n: states.failed })}` : done;
}

export const totalSize = (task) => (task.group?.unsized ? "≈ " : "") + format.size(task.total);

export const timeLeft = (task) => format.timeLeft(task.done, task.group?.unsized ? 0 : task.total, task.speed);

const isRunning = (task) =>
  !task.verifying && (task.status === "downloading" || (task.status === "delivering" && task.speed > 0));

// Whether a download is assigned to an offline node. It keeps its status until the cluster gives it to another node.
const isStranded = (task) => ASSIGNED.includes(task.status) && !isOnline(task);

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
function timeText(task, minute, showsAge) {
  if (showsAge) return format.ago(minute - task.updated);
  return isRunning(task) ? timeLeft(task) : "";
}

// The cells with progress, speed and time left. They change all the time, so they are their own component, which Vue
// can redraw without the rest of the row.
const ProgressCells = {
  props: { task: Object, tone: String, minute: Number, showsAge: Boolean },
  computed: {
    running: ({ task }) => isRunning(task),
    connections: ({ task }) => (task.connections ? t("tasks.connections", { n: task.connections }) : null),
  },
  methods: { timeText, speed: format.speed, percent: format.percent },
  template: progressCellsTemplate,
};

export const TaskRow = {
  components: { CopyPills, Icon, NodeChip, ProgressCells },
  props: {
    task: Object,
    icon: Array, // the [name, tone] for the task's status
    selected: Boolean,
    current: Boolean, // whether the keyboard's cursor is on this row
    minute: Number, // the current time in seconds, rounded so that the row is not redrawn every second
    showsAge: Boolean,
    action: String, // the task's most useful action, which gets its own button
    actionIcon: String,
  },
  emits: ["select", "action", "tag", "menu"],
  computed: {
    pill: ({ task, icon }) => statusPill(task, ...icon),
    kindIcon() {
      return KIND_ICONS[this.task.kind] || "globe";
    },
    // Whether the download or its files are on an offline node.
    // Dimming is enough, because the page's banner names that node.
    isDimmed: ({ task }) => isAway(task) || isStranded(task),
    reason({ task, isDimmed }) {
      const seeding = task.seeding ? translate(task.seeding.text) : "";
      // The reason of a stranded download says when it goes on.
      if (isDimmed && !task.attention && !isStranded(task)) return seeding;
      const reason = [task.delivery?.waits && deliveryText(task), translate(task.reason)].filter(Boolean).join(" ");
      // The reason may end with a tracker's words, which need not be a sentence.
      return [reason, seeding].filter(Boolean).join(" · ");
    },
    repair: ({ task }) => REPAIRS.find((action) => task.actions.includes(action)),
    nodeReason: ({ task, reason }) => translate(task.node_reason) || reason || null,
    // Whether to show a pill for each copy. For a single stored copy, the column "Node" is enough.
    showCopies({ task }) {
      if (task.delivery?.waits || isLost(task)) return false; // The row's reason already names the node.
      return task.copies.some((copy, index) => index > 0 || copy.state !== "stored");
    },
    // A paused or canceled folder is not synced, so its row doesn't promise that.
    schedule({ task }) {
      if (!task.sync_every || ["paused", "canceled"].includes(task.status)) return "";
      return t("sync.every.row", { time: format.duration(task.sync_every) });
    },
    hasTwoLines: ({ task, showCopies, hasError, reason, schedule }) =>
      showCopies || hasError || schedule || ((task.delivery || task.seeding || isStranded(task)) && reason),
    hasError: ({ task }) => task.attention || isLost(task),
    fileLink() {
      return downloadUrl(this.task);
    },
    // The node, size, speed and time as one line, which replaces those columns on a phone.
    phoneText() {
      if (!state.phone) return "";
      const size = this.task.total ? totalSize(this.task) : "";
      const speed = isRunning(this.task) ? format.speed(this.task.speed) : "";
      const hasEnded = FINAL.includes(this.task.status);
      return [nodeName(this.task.node), size, speed, timeText(this.task, this.minute, hasEnded)]
        .filter((text) => text && text !== "—")
        .join(" · ");
    },
  },
  methods: {
    t,
    url,
    actionText,
    nodeColor,
    awayText,
    isAway,
    groupProgress,
    totalSize,
    saveFiles,
    size: format.size,
    // Handle a click on the checkbox.
    // The browser has already toggled it, but with Shift, the list may decide otherwise.
    async toggle(event) {
      this.$emit("select", event);
      await this.$nextTick();
      event.target.checked = this.selected;
    },
  },
  template: taskRowTemplate,
};
