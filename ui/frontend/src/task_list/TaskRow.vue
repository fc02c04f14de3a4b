<script>
// One row of the list of downloads, or a card on a phone.
// Each row is its own component, so that a change redraws only it.
import { Icon, NodeChip, format, nodeColor, nodeName, state, t, translate, url } from "@/index.js";
import { awayText, downloadUrl, isAway, isLost } from "@/files/copies.js";
import { saveFiles } from "@/files/save.js";
import { FINAL } from "@/task_states.js";
import {
  groupProgress,
  totalSize,
  isRunning,
  isStranded,
  deliveryText,
  actionText,
  statusPill,
  timeText,
} from "@/task_list/cells.js";
import CopyPills from "@/files/CopyPills.vue";
import ProgressCells from "@/task_list/ProgressCells.vue";

const KIND_ICONS = { magnet: "magnet", torrent: "magnet", metalink: "link", group: "folder" };
// The actions that repair a download. A row always shows the first one that it allows, as a button with a label.
const REPAIRS = ["accept_key", "add_folder", "log_in", "correct_checksum"];

export default {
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
    // Whether to show a pill for each copy. For a single stored copy on its own node, the column "Node" is enough.
    showCopies({ task }) {
      if (task.delivery?.waits || isLost(task)) return false; // The row's reason already names the node.
      return task.copies.some((copy, index) => index > 0 || copy.state !== "stored" || copy.node !== task.node);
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
};
</script>

<template>
  <div
    role="row"
    :data-task="task.id"
    :class="[
      'ac-tr',
      'ac-status-' + task.status,
      hasTwoLines && 'ac-two-lines',
      isDimmed && 'ac-dimmed',
      hasError && 'ac-with-error',
      selected && 'ac-selected-row',
      current && 'ac-current',
    ]"
  >
    <span role="cell" class="ac-td-check">
      <input
        type="checkbox"
        :checked="selected"
        :aria-label="t('tasks.select', { name: task.name })"
        @click.stop="toggle"
      />
    </span>
    <span role="cell" class="ac-td-name">
      <span class="ac-kind"><Icon :name="kindIcon" /></span>
      <span class="ac-td-text">
        <a class="ac-truncate" :href="url('/downloads/' + task.id)" :title="task.name"><bdi>{{ task.name }}</bdi></a>
        <small class="ac-td-meta">
          <span v-if="task.group && !task.delivery?.waits" class="ac-truncate ac-num">{{ groupProgress(task) }}</span>
          <span v-if="schedule" class="ac-schedule" :title="schedule">
            <Icon name="clock" />
            <span class="ac-truncate">{{ schedule }}</span>
          </span>
          <CopyPills v-if="showCopies" :copies="task.copies" />
          <span v-if="task.unsynced" class="ac-tag" :title="t('tasks.unsynced_help')">
            <Icon name="map-pin" />
            <span class="ac-truncate">{{ t("tasks.unsynced") }}</span>
          </span>
          <span v-if="task.priority !== 'normal'" :class="['ac-tag', 'ac-priority', 'ac-priority-' + task.priority]">
            <Icon name="zap" />{{ t("priority." + task.priority) }}
          </span>
          <button
            v-for="tag in task.tags.slice(0, 2)"
            :key="tag"
            type="button"
            class="ac-tag"
            :title="t('tasks.only_tag', { tag })"
            @click.stop="$emit('tag', tag)"
          >
            <bdi class="ac-truncate">{{ tag }}</bdi>
          </button>
          <span v-if="task.tags.length > 2" class="ac-desktop-only" :title="task.tags.join(', ')">
            {{ "+" + (task.tags.length - 2) }}
          </span>
          <span class="ac-phone-only ac-truncate ac-num">
            <i v-if="task.node" class="ac-square" :style="{ background: nodeColor(task.node) }"></i>{{ phoneText }}
          </span>
          <span v-if="reason" :class="['ac-truncate', 'ac-reason', hasError && 'ac-danger']" :title="reason">
            {{ reason }}
          </span>
        </small>
      </span>
      <button
        v-if="repair"
        type="button"
        class="ac-button ac-repair"
        :aria-label="actionText(repair, task) + ': ' + task.name"
        @click.stop="$emit('action', repair)"
      >
        {{ actionText(repair, task) }}
      </button>
    </span>
    <span role="cell" class="ac-td-status">
      <span :class="'ac-pill ac-tone-' + pill.tone" :title="pill.text">
        <Icon :name="pill.icon" />
        <span class="ac-pill-text">{{ pill.text }}</span>
      </span>
    </span>
    <ProgressCells :task="task" :tone="pill.tone" :minute="minute" :shows-age="showsAge" />
    <span role="cell" class="ac-td-node" :title="nodeReason"><NodeChip v-if="task.node" :id="task.node" link /></span>
    <span role="cell" class="ac-td-size ac-right ac-num">{{ task.total ? totalSize(task) : "—" }}</span>
    <span role="cell" class="ac-td-actions">
      <a
        v-if="fileLink"
        class="ac-icon-button"
        download
        :href="fileLink"
        :aria-label="t('files.download') + ': ' + task.name"
        :title="t('files.download')"
        @click.stop.prevent="saveFiles(fileLink)"
      >
        <Icon name="download" />
      </a>
      <button
        v-else-if="isAway(task)"
        type="button"
        class="ac-icon-button"
        disabled
        :aria-label="t('files.download') + ': ' + task.name"
        :title="awayText(task)"
      >
        <Icon name="download" />
      </button>
      <button
        v-if="action"
        type="button"
        class="ac-icon-button"
        :aria-label="actionText(action, task) + ': ' + task.name"
        :title="actionText(action, task)"
        @click.stop="$emit('action', action)"
      >
        <Icon :name="actionIcon" />
      </button>
      <button
        type="button"
        class="ac-icon-button ac-desktop-only"
        :aria-label="t('task.do.remove') + ': ' + task.name"
        :title="t('task.do.remove')"
        @click.stop="$emit('action', 'remove')"
      >
        <Icon name="list-x" />
      </button>
      <button
        type="button"
        class="ac-icon-button"
        aria-haspopup="menu"
        :aria-label="t('tasks.menu', { name: task.name })"
        @click.stop="$emit('menu', $event)"
      >
        <Icon name="ellipsis-vertical" />
      </button>
    </span>
  </div>
</template>
