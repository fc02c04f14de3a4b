<script>
// The frame around every page: navigation (at the bottom on a phone), connection state, toasts,
// and shortcuts for all pages.
import {
  Icon,
  clusterTone,
  dismissToast,
  format,
  logOut,
  navigate,
  onMessage,
  openAddDialog,
  route,
  setTheme,
  showToast,
  state,
  t,
  url,
} from "@/index.js";
import { slowModeText } from "@/settings/weekly_hours.js";
import { UNFINISHED } from "@/task_states.js";
import ConnectionMessage from "@/layout/ConnectionMessage.vue";
import ShortcutsHelp from "@/layout/ShortcutsHelp.vue";

// The entries of the navigation. Pressing "g" and then the `shortcut` opens a page.
const PAGES = [
  { path: "/", icon: "layout-dashboard", key: "nav.dashboard", shortcut: "d" },
  { path: "/downloads", icon: "download", key: "nav.tasks", shortcut: "t" },
  { path: "/nodes", icon: "server", key: "nav.nodes", shortcut: "n" },
  { path: "/activity", icon: "activity", key: "nav.activity", shortcut: "a" },
  { path: "/settings", icon: "settings", key: "nav.settings", shortcut: "s" },
];
const SEQUENCE_TIMEOUT_MS = 1500; // how long after "g" the second key of a shortcut is accepted

export default {
  components: { ConnectionMessage, Icon, ShortcutsHelp },
  props: { hasLogin: Boolean },
  emits: ["visible", "undo", "slow"],
  data: () => ({ state, format, pages: PAGES, goPressed: false, showsShortcuts: false }),
  computed: {
    summary: () => state.summary,
    connected: () => state.socketConnected && state.summary.connected,
    slowText() {
      const { slow_mode: slow, speed_limit: limit } = state.summary;
      return slow ? t("slow.on", { speed: format.speed(limit) }) : t("slow.off");
    },
    otherNodesText({ summary }) {
      return summary.nodes_total > 1 ? t("nav.connected_node", { n: summary.nodes_total - 1 }) : t("nav.only_node");
    },
  },
  mounted() {
    document.querySelector(".ac-loading")?.remove();
    setTheme();
    document.dir = t("language.direction");
    onMessage("slow_mode", (choice) => showToast({ text: slowModeText(choice) }));
    addEventListener("keydown", this.onKey);
    document.addEventListener("visibilitychange", this.reportVisibility);
    if (document.hidden) this.reportVisibility();
  },
  unmounted() {
    removeEventListener("keydown", this.onKey);
    document.removeEventListener("visibilitychange", this.reportVisibility);
  },
  methods: {
    t,
    url,
    logOut,
    openAddDialog,
    clusterTone,
    dismissToast,
    reportVisibility() {
      this.$emit("visible", !document.hidden);
    },
    isCurrent(page) {
      if (page.path === "/") return route.path === "/";
      return route.path === page.path || route.path.startsWith(`${page.path}/`);
    },
    badge(page) {
      const { tasks_by_status: counts = {}, nodes_online: online, nodes_total: nodes } = state.summary;
      const unfinished = UNFINISHED.reduce((sum, status) => sum + (counts[status] || 0), 0);
      if (page.path === "/downloads" && unfinished) return format.count(unfinished);
      if (page.path === "/nodes" && nodes && this.connected) return `${online}/${nodes}`;
      return "";
    },
    undo(toast) {
      this.$emit("undo", toast.id);
      dismissToast(toast.id);
    },
    onKey(event) {
      const { key, target } = event;
      if (state.modals.length) return;
      const isTyping = target.closest?.("input:not([type=checkbox]), textarea, select, [contenteditable]");
      if (key === "z" && !event.altKey && !isTyping) {
        const last = state.toasts.findLast((toast) => toast.action);
        if (last) this.undo(last);
        return;
      }
      if (event.metaKey || event.ctrlKey || event.altKey) return;
      if (target.closest?.("input, textarea, select, [contenteditable]")) return;
      if (this.goPressed) {
        this.goPressed = false;
        const page = PAGES.find(({ shortcut }) => shortcut === key);
        if (page) {
          event.preventDefault();
          navigate(page.path);
        }
      } else if (key === "g") {
        this.goPressed = true;
        setTimeout(() => {
          this.goPressed = false;
        }, SEQUENCE_TIMEOUT_MS);
      } else if (key === "?") {
        event.preventDefault();
        this.showsShortcuts = true;
      } else if (key === "a") {
        event.preventDefault();
        openAddDialog();
      } else if (key === "/" && !document.querySelector("[data-ac-search]")) {
        event.preventDefault();
        navigate("/downloads?focus=search");
      }
    },
  },
};
</script>

<template>
  <div class="ac-layout">
    <a class="ac-skip" href="#ac-content">{{ t("nav.skip") }}</a>
    <div class="ac-sidebar">
      <a class="ac-brand" :href="url('/')">
        <span class="ac-logo"><Icon name="logo" /></span>
        <span>Aria Cluster</span>
      </a>
      <nav :aria-label="t('nav.label')">
        <a
          v-for="page in pages"
          :key="page.path"
          class="ac-nav"
          :href="url(page.path)"
          :title="t(page.key)"
          :aria-current="isCurrent(page) ? 'page' : null"
        >
          <Icon :name="page.icon" />
          <span>{{ t(page.key) }}</span>
          <small v-if="badge(page)">{{ badge(page) }}</small>
        </a>
      </nav>
      <div class="ac-sidebar-footer">
        <button
          class="ac-nav ac-slow"
          type="button"
          :aria-pressed="summary.slow_mode ? 'true' : 'false'"
          :aria-label="t('slow.mode')"
          :title="slowText"
          @click="$emit('slow')"
        >
          <Icon name="gauge" />
          <span>{{ t("slow.mode") }}</span>
          <small v-if="summary.slow_mode && summary.speed_limit">{{ format.speed(summary.speed_limit) }}</small>
        </button>
        <button v-if="hasLogin" class="ac-nav" type="button" :title="t('account.log_out')" @click="logOut">
          <Icon name="log-out" />
          <span>{{ t("account.log_out") }}</span>
        </button>
        <a v-if="summary.node" class="ac-connected-node" :href="url('/nodes/' + summary.node.id)">
          <i :class="'ac-dot ac-dot-' + (connected ? clusterTone() : 'error')"></i>
          <span>
            <b><bdi>{{ summary.node.name }}</bdi></b>
            <small>{{ otherNodesText }}</small>
          </span>
        </a>
      </div>
    </div>
    <div class="ac-topbar">
      <a class="ac-brand" :href="url('/')">
        <span class="ac-logo"><Icon name="logo" /></span>
        <span>Aria Cluster</span>
      </a>
      <a class="ac-icon-button" :href="url('/downloads?focus=search')" :aria-label="t('nav.search')">
        <Icon name="search" />
      </a>
      <button
        class="ac-icon-button ac-slow"
        type="button"
        :aria-pressed="summary.slow_mode ? 'true' : 'false'"
        :aria-label="t('slow.mode')"
        @click="$emit('slow')"
      >
        <Icon name="gauge" />
      </button>
    </div>
    <nav class="ac-bottom" :aria-label="t('nav.label')">
      <a v-for="page in pages" :key="page.path" :href="url(page.path)" :aria-current="isCurrent(page) ? 'page' : null">
        <Icon :name="page.icon" />
        <span>{{ t(page.key) }}</span>
      </a>
    </nav>
    <button class="ac-fab" type="button" :aria-label="t('add.title')" @click="openAddDialog">
      <Icon name="plus" />
    </button>
    <ConnectionMessage />
    <ShortcutsHelp v-if="showsShortcuts" :pages="pages" @close="showsShortcuts = false" />
    <div v-if="state.actionsUnderWay" class="ac-under-way" role="progressbar" :aria-label="t('action.under_way')"></div>
    <div class="ac-toasts" role="status" aria-live="polite">
      <TransitionGroup name="ac-toast">
        <div v-for="toast in state.toasts" :key="toast.id" :class="'ac-toast ac-toast-' + toast.tone">
          <Icon v-if="toast.tone === 'error'" name="circle-alert" />
          <Icon v-else-if="toast.tone === 'ok'" name="check" />
          <span>{{ toast.text }}</span>
          <button v-if="toast.action" type="button" @click="undo(toast)">{{ toast.action }}</button>
          <button v-else type="button" class="ac-toast-x" :aria-label="t('close')" @click="dismissToast(toast.id)">
            <Icon name="x" />
          </button>
        </div>
      </TransitionGroup>
    </div>
  </div>
</template>
