// The copies of a download's files and its transfers (`copy_rows` in presenters/tasks.py), and whether they can be read.
import { Icon, NodeChip, absenceOf, fileUrl, format, nodeName, state, t, translate } from "ariacluster";

const VIEWABLE = /\.(mp4|m4v|webm|mkv|mov|mp3|m4a|m4b|flac|ogg|opus|wav|jpe?g|png|gif|webp|avif|pdf|txt)$/i;

const MAX_PILLS = 3;
const COPY_STATES = {
  failed: { icon: "x", tone: "error" },
  damaged: { icon: "triangle-alert", tone: "error" },
  running: { icon: "arrow-right", tone: "seeding" },
  verifying: { icon: "shield", tone: "accent" },
  waiting: { icon: "clock", tone: "warn" },
  away: { icon: "unplug", tone: "warn" },
  offline: { icon: "cloud-off", tone: "plain" },
  asleep: { icon: "moon", tone: "plain" },
  stopped: { icon: "power-off", tone: "plain" },
  dropping: { icon: "trash-2", tone: "plain" },
  surplus: { icon: "log-out", tone: "plain" },
  stored: { icon: "check", tone: "ok" },
}; // the most important first

export const isViewable = (path) => VIEWABLE.test(path); // in a browser

export const isOnline = ({ node }) => state.nodes[node]?.status !== "offline";

const isReadable = (copy) => copy.intact && isOnline(copy);

export const isLost = (task) => task.actions.includes("redownload");

// The URL of the file, or of a zip archive if there are several. Empty if no node can send them.
export const downloadUrl = ({ id, copies, group, file_count: count }) =>
  count && copies.some(isReadable) ? fileUrl(id, count === 1 && !group ? 1 : 0) : "";

// The URL that opens a single finished file in the browser. Empty if a browser can't show it.
export function viewUrl(task) {
  const path = task.file_count === 1 && !task.group && task.copies.find(isReadable)?.path;
  return path && isViewable(path) ? `${downloadUrl(task)}?inline=true` : "";
}

// Whether all nodes that have the files are offline.
export const isAway = ({ copies }) => copies.some((copy) => copy.intact) && !copies.some(isReadable);

export function awayText(task) {
  if (!isAway(task)) return "";
  const { node } = task.copies.find((copy) => copy.intact);
  const seen = state.nodeStats[node]?.seen;
  const since = seen ? ` ${t("files.seen", { time: format.age(state.now - seen) })}` : "";
  return t("files.away_until", { node: nodeName(node), status: absenceOf(node) }) + since;
}

const isNormalWait = (copy) => copy.state === "waiting" && state.nodes[copy.node].shown_status !== "offline";

function describe(copy) {
  const name =
    isOnline(copy) || !(copy.intact || isNormalWait(copy)) ? copy.state : state.nodes[copy.node].shown_status;
  const percent = "percent" in copy ? format.wholePercent(Math.floor(copy.percent)) : "";
  const reason = translate(copy.reason) || (name === "surplus" ? t("copies.surplus_help") : "");
  return { ...copy, ...COPY_STATES[name], state: name, label: t(`copies.state.${name}`), progress: percent, reason };
}

// For a row of a list: one pill per node. A repair replaces the damaged copy that it is for.
export const CopyPills = {
  components: { Icon },
  props: { copies: Array },
  computed: {
    pills() {
      const all = [...new Map(this.copies.map((copy) => [copy.node, describe(copy)])).values()];
      const rank = (copy) => Object.keys(COPY_STATES).indexOf(copy.state);
      if (all.length <= MAX_PILLS) return { shown: all, rest: [] };
      all.sort((a, b) => rank(a) - rank(b));
      return { shown: all.slice(0, MAX_PILLS - 1), rest: all.slice(MAX_PILLS - 1) };
    },
  },
  methods: {
    nodeName,
    title: (c) => [`${nodeName(c.node)}: ${c.label}`, c.reason, c.path].filter(Boolean).join("\n"),
  },
  template: `
<span v-for="c in pills.shown" :key="c.node" :class="'ac-pill ac-copy-pill ac-tone-' + c.tone" :title="title(c)"><Icon :name="c.icon"/><bdi class="ac-truncate">{{ nodeName(c.node) }}</bdi><span v-if="c.state !== 'stored'" class="ac-num">{{ c.state === 'running' ? '' : c.label }} {{ c.progress }}</span></span>
<span v-if="pills.rest.length" class="ac-pill" :title="pills.rest.map(title).join('\\n')">+{{ pills.rest.length }}</span>`,
};

export const CopiesCard = {
  components: { Icon, NodeChip },
  props: { copies: Array },
  emits: ["copy"],
  methods: { t, describe, size: format.size, speed: format.speed },
  template: `
<section class="ac-card ac-copies"><div class="ac-card-head"><h2>{{ t('add.copies') }}</h2></div>
  <ul class="ac-list"><li v-for="c in copies.map(describe)" :key="c.node + !c.path" :class="'ac-copy ac-tone-' + c.tone">
    <div><NodeChip :id="c.node" link/><span class="ac-pill ac-num"><Icon :name="c.icon"/>{{ c.label }} {{ c.progress }}</span>
      <small v-if="c.total" class="ac-muted ac-num">{{ size(c.done) }} {{ t('of', {size: size(c.total)}) }}<template v-if="c.speed"> · {{ speed(c.speed) }}</template></small></div>
    <span v-if="c.progress" class="ac-bar"><i :style="{width: c.percent + '%'}"></i></span>
    <div v-if="c.path"><bdi class="ac-mono ac-muted">{{ c.path }}</bdi><button type="button" class="ac-icon-button" :aria-label="t('files.copy_path')" :title="t('files.copy_path')" @click="$emit('copy', c.path)"><Icon name="copy"/></button></div>
    <p v-if="c.reason" :class="c.tone === 'error' ? 'ac-danger' : 'ac-muted'">{{ c.reason }}</p>
  </li></ul></section>`,
};
