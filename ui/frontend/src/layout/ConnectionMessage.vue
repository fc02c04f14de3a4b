<script>
// The notice that is shown while the connection is lost. It says how old the data is, and links to the same page in the
// web apps of other nodes. After a while, it switches to one of them by itself.
import { format, prefix, route, showToast, state, t, url } from "@/index.js";
import { webAppUrl } from "@/nodes/status_and_menu.js";

const SEARCH_AFTER_S = 3; // Look for other nodes only after this time, because most interruptions are shorter.
const SWITCH_AFTER_S = 12; // Switch to another node only after this time, because a node that restarts is back by then.
const SEARCH_INTERVAL_MS = 4000;
const PROBE_TIMEOUT_MS = 2500;
const NOTICE_S = 20; // The toast about the switch stays this long, because the user may have looked away.
const MAX_OFFERED = 3;
const LOGIN_LINK = "/owner"; // `WEB_LOGIN_LINK` in ariacluster/protocol/routes.py

// Return whether a server answers at all. Browsers don't let a page read the response of another host, and don't let
// an HTTPS page ask an HTTP one.
const answers = (address) =>
  fetch(address, { mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) }).then(
    () => true,
    () => false,
  );

// Return the URL that logs this browser in at another node, and then opens the current page there.
// The ticket is in the fragment, which browsers send to no server, so it gets into no log.
function pageOn(node) {
  const page = new URL(webAppUrl(node, route.path + route.search, state.summary.node?.id));
  if (!state.ticket) return page.href;
  const login = new URLSearchParams({ ticket: state.ticket, next: page.pathname + page.search + page.hash });
  return `${page.origin}${LOGIN_LINK}#${login}`;
}

// Tell a user who comes from a failed node why the address has changed.
function explainSwitch() {
  try {
    const failed = state.nodes[sessionStorage.getItem("ac-offline-node")];
    sessionStorage.removeItem("ac-offline-node");
    if (!failed) return;
    const text = t("connection.switched", { failed: failed.name, node: state.summary.node.name });
    showToast({ text, seconds: NOTICE_S });
  } catch {
    // Without storage, first_paint.js could not record which node has failed.
  }
}

export default {
  data: () => ({ clock: Date.now() / 1000, lostAt: 0, nodes: [], isReloading: false }),
  computed: {
    // What is wrong with the connection and how old the data is, or null.
    error() {
      if (!state.socketConnected) return { text: t("connection.server"), age: this.clock - state.disconnectedAt };
      if (state.ready && !state.summary.connected && !state.summary.waiting)
        return { text: t("connection.node"), age: state.summary.age ?? null };
      return null;
    },
    ageText() {
      if (state.isExpired) return t("connection.expired");
      const { age } = this.error;
      return age === null ? t("connection.retrying") : t("connection.age", { age: format.duration(age) });
    },
    // An open dialog covers the page, and nothing outside of it can be clicked.
    topDialog: () => state.modals.at(-1)?.$el,
    hasInput: () => !!state.unsavedSettings || state.modals.some((modal) => modal.precious),
    isExpired: () => state.isExpired,
    knowsNodes: () => state.summary.nodes_total > 0,
    isLost() {
      return !!this.error;
    },
  },
  watch: {
    knowsNodes: { immediate: true, handler: (knows) => knows && explainSwitch() },
    isLost(lost) {
      document.documentElement.classList.toggle("ac-stale", lost);
      this.lostAt = Date.now() / 1000;
      this.clock = this.lostAt;
      this.nodes = [];
      clearInterval(this.search);
      if (lost) this.search = setInterval(this.findNodes, SEARCH_INTERVAL_MS);
    },
  },
  mounted() {
    addEventListener("beforeunload", this.askBeforeLeaving);
    this.timer = setInterval(() => {
      if (this.isLost) this.clock = Date.now() / 1000;
    }, 1000);
  },
  unmounted() {
    removeEventListener("beforeunload", this.askBeforeLeaving);
    clearInterval(this.timer);
    clearInterval(this.search);
  },
  methods: {
    t,
    pageOn,
    // NiceGUI reloads a page that the server has forgotten. Input may have passwords, so it is kept only in memory.
    askBeforeLeaving(event) {
      const wouldLoseInput = state.socketConnected ? state.unsavedSettings : this.hasInput;
      if (wouldLoseInput && !this.isReloading) event.preventDefault();
    },
    reload() {
      this.isReloading = true;
      location.reload();
    },
    async findNodes() {
      const lostFor = () => Date.now() / 1000 - this.lostAt;
      if (lostFor() < SEARCH_AFTER_S) return;
      const others = Object.values(state.nodes).filter(
        (node) => node.ui_port && node.status !== "offline" && new URL(pageOn(node)).origin !== location.origin,
      );
      if (location.protocol === "https:") {
        this.nodes = others.slice(0, MAX_OFFERED);
        return;
      }
      // If this web app still answers, the page reconnects by itself.
      if (!state.socketConnected && (await answers(url("/healthz")))) return;
      const found = await Promise.all(others.map((node) => answers(new URL("/healthz", pageOn(node)))));
      if (!this.isLost) return;
      this.nodes = others.filter((_, i) => found[i]).slice(0, MAX_OFFERED);
      // Switching would lose unsaved input.
      // Behind a reverse proxy, the other nodes' own addresses may be the wrong ones.
      const mustStay = prefix || this.hasInput;
      if (this.nodes.length && !mustStay && lostFor() > SWITCH_AFTER_S) location.replace(pageOn(this.nodes[0]));
    },
  },
};
</script>

<template>
  <Teleport :to="topDialog ?? 'body'" :disabled="!topDialog">
    <Transition name="ac-connection">
      <div v-if="error" class="ac-connection" role="alert">
        <i class="ac-dot ac-dot-error"></i>
        <span><b>{{ error.text }}</b> {{ ageText }}</span>
        <button v-if="isExpired" type="button" class="ac-button" @click="reload">{{ t("connection.reload") }}</button>
        <a v-for="node in nodes" :key="node.id" class="ac-button" :href="pageOn(node)">
          {{ t("connection.continue", { node: node.name }) }}
        </a>
      </div>
    </Transition></Teleport
  >
</template>
