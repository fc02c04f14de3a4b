// The title of a page, the state of the cluster below it, and one banner if something needs the user.
import {
  Icon,
  absenceOf,
  clusterTone,
  completedInBackground,
  format,
  lastView,
  loadSnapshot,
  state,
  t,
  translate,
  url,
} from "ariacluster";
import { Copyable } from "ariacluster/controls/copyable.js";
import { largestFilesUrl } from "ariacluster/nodes/status_and_menu.js";
import template from "ariacluster/layout/page_header.vue";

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
  emits: ["add", "home", "join"],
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
  methods: { t, translate, url, largestFilesUrl, lastView, formatSpeed: format.speed, formatCount: format.count },
  template,
};
