<script>
// The title of a page, the state of the cluster below it, and one banner if something needs the user.
import {
  Icon,
  absenceOf,
  clusterTone,
  completedInBackground,
  format,
  lastView,
  loadSnapshot,
  openAddDialog,
  state,
  t,
  translate,
  url,
} from "@/index.js";
import { largestFilesUrl } from "@/nodes/status_and_menu.js";
import Copyable from "@/controls/Copyable.vue";

let lastTopics = null;

// Return the pieces of a text, with prose and commands in turn. The first and the last piece are prose.
function splitAtCommands(text, commands) {
  const pieces = [text];
  for (const command of commands) pieces.push(...format.splitAround(pieces.pop(), command));
  return pieces;
}

export default {
  components: { Copyable, Icon },
  props: { title: String, topics: Array, showSpeed: Boolean, showAttention: Boolean, back: String, backText: String },
  emits: ["home", "join"],
  data: () => ({ state, expanded: false }),
  computed: {
    summary: () => state.summary,
    // Whether the web app has never reached its node, so that the page has nothing to show.
    noData: () => state.ready && !state.summary.connected && state.summary.nodes_total === undefined,
    isLost: () => !state.socketConnected || (state.ready && !state.summary.connected),
    // The title of the browser tab. It begins with the downloads completed while the tab was hidden, and the speed.
    documentTitle() {
      const down = state.backgroundSpeed ?? this.speed;
      const done = completedInBackground.value;
      const parts = [done && `✓ ${format.count(done)}`, !this.isLost && down >= 1 && `↓ ${format.speed(down)}`];
      return [...parts, this.title, "Aria Cluster"].filter(Boolean).join(" · ");
    },
    speed: () => state.summary.down,
    attentionText: () => t("header.attention", { n: state.summary.needs_attention }),
    tone: clusterTone,
    // The texts about the nodes: "All 3 nodes online", or how many are online and why the others are not.
    nodeTexts() {
      const { alone, node, nodes_online: n, nodes_total: all } = state.summary;
      if (alone) return [t("header.standalone", { node: node.name })];
      const absent = Object.values(state.nodes).filter((other) => other.status === "offline");
      const texts = [n === all ? t("header.all_online", { n }) : t("header.online", { n, all })];
      if (absent.length === 1)
        texts.push(t("header.absent", { node: absent[0].name, status: absenceOf(absent[0].id) }));
      if (absent.length > 1) {
        for (const reason of ["asleep", "stopped"]) {
          const count = absent.filter((other) => other.shown_status === reason).length;
          if (count) texts.push(t(`header.${reason}`, { n: count }));
        }
      }
      return state.phone ? texts.slice(-1) : texts;
    },
    problemRows() {
      if (this.isLost) return [];
      return (state.summary.problems || []).map((problem) => {
        const text = translate(problem.text);
        const [start, ...rest] = splitAtCommands(text, problem.commands || []);
        return { ...problem, text, parts: format.splitAround(start, problem.name), rest };
      });
    },
  },
  watch: {
    noData: {
      immediate: true,
      handler(noData) {
        document.documentElement.classList.toggle("ac-no-data", !!noData);
      },
    },
    documentTitle: {
      immediate: true,
      handler(title) {
        document.title = title;
      },
    },
  },
  mounted() {
    // If the previous page had other topics, the tab has missed updates that this page needs. So load the whole state.
    const topics = (this.topics || []).join();
    if (lastTopics !== null && lastTopics !== topics) loadSnapshot();
    lastTopics = topics;
  },
  methods: {
    t,
    translate,
    url,
    largestFilesUrl,
    lastView,
    openAddDialog,
    formatSpeed: format.speed,
    formatCount: format.count,
  },
};
</script>

<template>
  <div class="ac-page-header">
    <div class="ac-page-header-row">
      <div>
        <a v-if="back" class="ac-back" :href="url(lastView(back))"><Icon name="chevron-left" />{{ backText }}</a>
        <h1><bdi>{{ title }}</bdi></h1>
        <p v-if="summary.waiting" class="ac-cluster-status">
          <i class="ac-dot ac-dot-warn"></i>
          <span>{{ t("header.no_cluster") }}</span>
        </p>
        <p v-else-if="isLost" class="ac-cluster-status">
          <i class="ac-dot ac-dot-error"></i>
          <span>{{ t("header.lost") }}</span>
        </p>
        <p v-else-if="summary.nodes_total !== undefined" class="ac-cluster-status">
          <i :class="'ac-dot ac-dot-' + tone"></i>
          <span>{{ nodeTexts.join(" · ") }}</span>
          <template v-if="speed >= 1 && showSpeed && !back">
            <span class="ac-sep">·</span>
            <span class="ac-num" :title="t('kpi.down')">↓ {{ formatSpeed(speed) }}</span>
          </template>
          <a
            v-if="summary.needs_attention && showAttention"
            class="ac-pill ac-tone-warn"
            :href="url('/downloads?show=attention')"
            :aria-label="attentionText"
          >
            <Icon name="triangle-alert" />{{ state.phone ? formatCount(summary.needs_attention) : attentionText }}
          </a>
          <a v-if="summary.slow_mode" class="ac-pill ac-tone-warn" :href="url('/settings?focus=slow_speed_limit')">
            <Icon name="gauge" />{{ t("slow.limit", { speed: formatSpeed(summary.speed_limit) }) }}
          </a>
          <template v-if="summary.stale && !summary.alone">
            <span class="ac-sep">·</span>
            <span>{{ t("header.stale") }}</span>
          </template>
        </p>
        <p v-else class="ac-cluster-status">
          <span>{{ state.ready ? t("header.waiting") : t("header.loading") }}</span>
        </p>
      </div>
      <div class="ac-page-header-actions">
        <slot></slot>
        <button v-if="!summary.waiting" class="ac-button ac-primary ac-add" type="button" @click="openAddDialog">
          <Icon name="plus" />{{ t("add.title") }}<kbd>A</kbd>
        </button>
      </div>
    </div>
    <div
      v-if="problemRows.length"
      :class="'ac-problems ac-problem-' + problemRows[0].tone"
      role="region"
      :aria-label="t('problem.label')"
    >
      <div
        v-for="(problem, row) in expanded ? problemRows : problemRows.slice(0, 1)"
        :key="problem.text"
        class="ac-problem"
      >
        <Icon :name="problem.icon" />
        <p>
          <template v-for="(part, i) in problem.parts">
            <b v-if="i === 1 && part"><bdi>{{ part }}</bdi></b>
            <template v-else>{{ part }}</template>
          </template>
          <template v-for="(part, i) in problem.rest">
            <template v-if="i % 2">{{ part }}</template>
            <Copyable v-else-if="part" :text="part" />
          </template>
        </p>
        <template v-if="problem.full_disk">
          <a :href="largestFilesUrl(problem.name)">{{ t("problem.largest_files") }}</a>
          <a :href="url('/settings?focus=min_free')">{{ t("problem.min_free") }}</a>
        </template>
        <a v-else-if="problem.setting" :href="url('/settings?focus=' + problem.setting)">
          {{ t(problem.setting === "logins" ? "problem.logins" : "problem.setting") }}
        </a>
        <a v-else-if="problem.remove" :href="url('/nodes/' + problem.remove.id + '/remove')">
          {{ t("problem.remove", { node: problem.remove.name }) }}
        </a>
        <a v-else-if="problem.to" :href="url(problem.to)">
          {{ problem.name ? t("problem.view") : t("problem.view_all") }}
        </a>
        <button v-if="problem.join" type="button" @click="$emit('join')">{{ t("join_dialog.title") }}</button>
        <button v-if="summary.away && problem.tone === 'plain'" type="button" @click="$emit('home')">
          {{ t("problem.home") }}
        </button>
        <button
          v-if="!row && problemRows.length > 1"
          type="button"
          :aria-expanded="expanded"
          @click="expanded = !expanded"
        >
          {{ t("problem.more", { n: problemRows.length - 1 }) }}
        </button>
      </div>
    </div>
    <div v-if="summary.waiting" class="ac-card ac-empty">
      <Icon name="hourglass" />
      <b>{{ t("account.no_cluster", { node: summary.waiting.node }) }}</b>
      <p v-for="reason in summary.waiting.reasons" :key="reason">{{ translate(reason) }}</p>
      <button type="button" class="ac-button ac-primary" @click="$emit('join')">
        <Icon name="merge" />{{ t("join_dialog.title") }}
      </button>
    </div>
    <div v-else-if="noData" class="ac-card ac-empty">
      <Icon name="unplug" />
      <b>{{ t("no_node.title") }}</b>
      <p>{{ t("no_node.text") }}</p>
      <code class="ac-code">ariacluster doctor</code>
      <p>{{ translate(summary.error) }}</p>
    </div>
  </div>
</template>
