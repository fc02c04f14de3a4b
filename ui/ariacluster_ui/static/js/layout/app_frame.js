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
  route,
  setTheme,
  showToast,
  state,
  t,
  url,
} from "ariacluster";
import { ConnectionMessage } from "ariacluster/layout/connection_lost.js";
import { ShortcutsHelp } from "ariacluster/layout/shortcuts_help.js";
import { slowModeText } from "ariacluster/settings/weekly_hours.js";
import { UNFINISHED } from "ariacluster/task_states.js";
import template from "ariacluster/layout/app_frame.vue";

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
  emits: ["add", "visible", "undo", "slow"],
  data: () => ({ state, format, pages: PAGES, goPressed: false }),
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
      if (document.querySelector("dialog[open]")) return;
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
        this.$refs.shortcuts.open();
      } else if (key === "a") {
        event.preventDefault();
        this.$emit("add");
      } else if (key === "/" && !document.querySelector("[data-ac-search]")) {
        event.preventDefault();
        navigate("/downloads?focus=search");
      }
    },
  },
  template,
};
