// Shown while the connection is lost: how old the data is, and other nodes whose web apps can go on with this page.
import { format, prefix, route, showToast, state, t, url } from "ariacluster";
import { webAppUrl } from "ariacluster/nodes/status_and_menu.js";

const SEARCH_AFTER_S = 3; // shorter interruptions are not worth a search
const SWITCH_AFTER_S = 12; // a node that restarts is back by then
const SEARCH_INTERVAL_MS = 4000;
const PROBE_TIMEOUT_MS = 2500;
const NOTICE_S = 20; // the user may have looked away during the wait
const MAX_OFFERED = 3;

// Any answer will do. Browsers don't let a page read those of other hosts, nor send requests from https to http.
const answers = (address) =>
  fetch(address, { mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) }).then(
    () => true,
    () => false,
  );

const pageOn = (node) => webAppUrl(node, route.path + route.search, state.summary.node?.id);

// Tell a user who comes from a failed node why the address has changed.
function explainSwitch() {
  try {
    const failed = state.nodes[sessionStorage.getItem("ac-offline-node")];
    sessionStorage.removeItem("ac-offline-node");
    if (!failed) return;
    const text = t("connection.switched", { failed: failed.name, node: state.summary.node.name });
    showToast({ text, seconds: NOTICE_S });
  } catch {
    // Without storage, first_paint.js could not note it.
  }
}

export const ConnectionMessage = {
  data: () => ({ clock: Date.now() / 1000, lostAt: 0, nodes: [] }),
  computed: {
    // What is wrong with the connection and how old the data is, or null.
    error() {
      if (!state.socketConnected) return { text: t("connection.server"), age: this.clock - state.disconnectedAt };
      if (state.ready && !state.summary.connected && !state.summary.waiting)
        return { text: t("connection.node"), age: state.summary.age ?? null };
      return null;
    },
    ageText() {
      const { age } = this.error;
      return age === null ? t("connection.retrying") : t("connection.age", { age: format.duration(age) });
    },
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
    this.timer = setInterval(() => {
      if (this.isLost) this.clock = Date.now() / 1000;
    }, 1000);
  },
  unmounted() {
    clearInterval(this.timer);
    clearInterval(this.search);
  },
  methods: {
    t,
    pageOn,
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
      const busy = prefix || state.unsavedSettings || document.querySelector("dialog[open]");
      if (this.nodes.length && !busy && lostFor() > SWITCH_AFTER_S) location.replace(pageOn(this.nodes[0]));
    },
  },
  template: `
<Transition name="ac-connection">
  <div v-if="error" class="ac-connection" role="alert"><i class="ac-dot ac-dot-error"></i>
    <span><b>{{ error.text }}</b> {{ ageText }}</span>
    <a v-for="node in nodes" :key="node.id" class="ac-button" :href="pageOn(node)">{{ t('connection.continue', {node: node.name}) }}</a></div>
</Transition>`,
};
