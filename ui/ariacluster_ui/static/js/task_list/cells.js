// One row of the list, a card on a phone. A component of its own, so that a change redraws only this row.
import { Icon, NodeChip, format, nodeColor, nodeName, state, t, translate, url } from "ariacluster";
import { targetName } from "ariacluster/controls/save_to.js";
import { CopyPills, awayText, downloadUrl, isAway, isLost, isOnline } from "ariacluster/files/copies.js";
import { saveFiles } from "ariacluster/files/save.js";

const KIND_ICONS = { magnet: "magnet", torrent: "magnet", metalink: "link", group: "folder" };

// "12 of 40 files". Failures are named at once, because the group itself fails only when nothing else is left to do.
export function groupProgress({ status, group: { count, states } }) {
  if (states.completed === count) return t("picker.files", { n: count });
  const done = t("folder.progress", { done: states.completed || 0, n: count });
  return states.failed && status !== "failed" ? `${done} · ${t("folder.failed", { n: states.failed })}` : done;
}

export const totalSize = (task) => (task.group?.unsized ? "≈ " : "") + format.size(task.total);

export const timeLeft = (task) => format.timeLeft(task.done, task.group?.unsized ? 0 : task.total, task.speed);

const isRunning = (task) => task.status === "downloading" || (task.status === "delivering" && task.speed > 0);

// A download keeps its state when its node fails, until the cluster gives it to another one.
const isStranded = (task) => ["queued", "downloading"].includes(task.status) && !isOnline(task);

// "Downloaded. Waiting for nas."
export function deliveryText({ delivery }) {
  if (!delivery) return "";
  const nodes = delivery.targets.map(targetName).join(", ");
  return t(delivery.waits ? "task.delivery.waits" : "task.delivery.runs", { nodes });
}

// The label of an action. It may name the node that has the files, which need not be the one that serves this page.
export const actionText = (action, task) => t(`task.do.${action}`, { node: nodeName(task?.copies[0]?.node) });

export function statusPill(task, icon, tone) {
  if (isStranded(task)) return { icon: "cloud-off", tone: "warn", text: t("tasks.stranded") };
  if (isLost(task)) return { icon: "triangle-alert", tone: "error", text: t("files.missing") };
  if (task.status === "completed" && isAway(task))
    return { icon: "cloud-off", tone: "plain", text: t("state.completed") };
  return { icon, tone, text: t(`state.${task.status}`) };
}

// The time left, or with `showsAge` the time since the last change.
function timeText(task, minute, showsAge) {
  if (showsAge) return format.ago(minute - task.updated);
  return isRunning(task) ? timeLeft(task) : "";
}

// These cells change all the time. As a component of their own, they don't make Vue render the rest of the row again.
const ProgressCells = {
  props: { task: Object, tone: String, minute: Number, showsAge: Boolean },
  computed: {
    running: ({ task }) => isRunning(task),
    connections: ({ task }) => (task.connections ? t("tasks.connections", { n: task.connections }) : null),
  },
  methods: { timeText, speed: format.speed, percent: format.percent },
  template: `
  <span role="cell" class="ac-td-progress"><span :class="'ac-bar ac-tone-' + tone"><i :style="{width: task.percent + '%'}"></i></span><span class="ac-num">{{ running || task.done || task.percent ? percent(task.percent) : '—' }}</span></span>
  <span role="cell" class="ac-td-speed ac-right"><b v-if="running" class="ac-num" :title="connections">{{ speed(task.speed) }}</b></span>
  <span role="cell" :class="['ac-td-eta', 'ac-right', 'ac-num', !running && 'ac-muted']">{{ timeText(task, minute, showsAge) }}</span>`,
};

export const TaskRow = {
  components: { CopyPills, Icon, NodeChip, ProgressCells },
  // `icon` is [name, tone]; `minute` is the current time, rounded; `action` is the most common one.
  props: {
    task: Object,
    icon: Array,
    selected: Boolean,
    current: Boolean,
    minute: Number,
    showsAge: Boolean,
    action: String,
    actionIcon: String,
  },
  emits: ["select", "action", "tag", "menu"],
  computed: {
    pill: ({ task, icon }) => statusPill(task, ...icon),
    kindIcon() {
      return KIND_ICONS[this.task.kind] || "globe";
    },
    // The banner of the page says which node is offline, so the row is only dimmed.
    isDimmed: ({ task }) => isAway(task) || isStranded(task),
    reason({ task, isDimmed }) {
      if (isDimmed && !task.attention) return "";
      return [task.delivery?.waits && deliveryText(task), translate(task.reason)].filter(Boolean).join(" ");
    },
    // The column of the node is enough for a single copy that is simply there.
    showCopies({ task }) {
      if (task.delivery?.waits || isLost(task)) return false; // The reason names the node.
      return task.copies.some((copy, i) => i || copy.state !== "stored");
    },
    hasTwoLines: ({ task, showCopies, hasError, reason }) => showCopies || hasError || (task.delivery && reason),
    hasError: ({ task }) => task.attention || isLost(task),
    fileLink() {
      return downloadUrl(this.task);
    },
    // Replaces the columns on a phone.
    phoneText() {
      if (!state.phone) return "";
      const size = this.task.total ? totalSize(this.task) : "";
      const speed = isRunning(this.task) ? format.speed(this.task.speed) : "";
      const hasEnded = ["completed", "failed", "canceled"].includes(this.task.status);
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
    // The browser has already toggled the checkbox, but Shift may select a range instead.
    async toggle(event) {
      this.$emit("select", event);
      await this.$nextTick();
      event.target.checked = this.selected;
    },
  },
  template: `
<div role="row" :data-task="task.id" :class="['ac-tr', 'ac-status-' + task.status, hasTwoLines && 'ac-two-lines', isDimmed && 'ac-dimmed', hasError && 'ac-with-error', selected && 'ac-selected-row', current && 'ac-current']">
  <span role="cell" class="ac-td-check"><input type="checkbox" :checked="selected" :aria-label="t('tasks.select', {name: task.name})" @click.stop="toggle"></span>
  <span role="cell" class="ac-td-name"><span class="ac-kind"><Icon :name="kindIcon"/></span><span class="ac-td-text"><a class="ac-truncate" :href="url('/downloads/' + task.id)" :title="task.name"><bdi>{{ task.name }}</bdi></a>
    <small class="ac-td-meta"><span v-if="task.group && !task.delivery?.waits" class="ac-truncate ac-num">{{ groupProgress(task) }}</span><CopyPills v-if="showCopies" :copies="task.copies"/><span v-if="task.unsynced" class="ac-tag" :title="t('tasks.unsynced_help')"><Icon name="map-pin"/><span class="ac-truncate">{{ t('tasks.unsynced') }}</span></span><span v-if="task.priority !== 'normal'" :class="['ac-tag', 'ac-priority', 'ac-priority-' + task.priority]"><Icon name="zap"/>{{ t('priority.' + task.priority) }}</span><button v-for="tag in task.tags.slice(0, 2)" :key="tag" type="button" class="ac-tag" :title="t('tasks.only_tag', {tag})" @click.stop="$emit('tag', tag)"><bdi class="ac-truncate">{{ tag }}</bdi></button><span v-if="task.tags.length > 2" class="ac-desktop-only" :title="task.tags.join(', ')">+{{ task.tags.length - 2 }}</span><span class="ac-phone-only ac-truncate ac-num"><i v-if="task.node" class="ac-square" :style="{background: nodeColor(task.node)}"></i>{{ phoneText }}</span><span v-if="reason" :class="['ac-truncate', 'ac-reason', hasError && 'ac-danger']" :title="reason">{{ reason }}</span></small></span></span>
  <span role="cell" class="ac-td-status"><span :class="'ac-pill ac-tone-' + pill.tone" :title="pill.text"><Icon :name="pill.icon"/><span class="ac-pill-text">{{ pill.text }}</span></span></span>
  <ProgressCells :task="task" :tone="pill.tone" :minute="minute" :shows-age="showsAge"/>
  <span role="cell" class="ac-td-node"><NodeChip v-if="task.node" :id="task.node" link/></span>
  <span role="cell" class="ac-td-size ac-right ac-num">{{ task.total ? totalSize(task) : '—' }}</span>
  <span role="cell" class="ac-td-actions"><a v-if="fileLink" class="ac-icon-button" download :href="fileLink" :aria-label="t('files.download') + ': ' + task.name" :title="t('files.download')" @click.stop.prevent="saveFiles(fileLink)"><Icon name="download"/></a><button v-else-if="isAway(task)" type="button" class="ac-icon-button" disabled :aria-label="t('files.download') + ': ' + task.name" :title="awayText(task)"><Icon name="download"/></button><button v-if="action" type="button" class="ac-icon-button" :aria-label="actionText(action, task) + ': ' + task.name" :title="actionText(action, task)" @click.stop="$emit('action', action)"><Icon :name="actionIcon"/></button><button type="button" class="ac-icon-button ac-desktop-only" :aria-label="t('task.do.remove') + ': ' + task.name" :title="t('task.do.remove')" @click.stop="$emit('action', 'remove')"><Icon name="list-x"/></button><button type="button" class="ac-icon-button" aria-haspopup="menu" :aria-label="t('tasks.menu', {name: task.name})" @click.stop="$emit('menu', $event)"><Icon name="ellipsis-vertical"/></button></span>
</div>`,
};
