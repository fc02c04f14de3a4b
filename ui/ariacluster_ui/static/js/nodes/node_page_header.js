// The top of a node's page: state, facts and actions.
import { Icon, Menu, format, state, t, translate, url } from "ariacluster";
import { LoadBars, Slots, nodeActions, nodeView } from "ariacluster/nodes/status_and_menu.js";
import template from "ariacluster/nodes/node_page_header.vue";

const BUTTONS = ["drain", "undrain", "limits"]; // These actions have their own buttons, so the menu leaves them out.
const ROUTE_ICONS = { lan: "network", vpn: "shield", none: "unplug" };

export default {
  components: { Icon, LoadBars, Menu, Slots },
  props: { node: String },
  emits: ["action"],
  data: () => ({ state, ROUTE_ICONS }),
  computed: {
    view() {
      return state.nodes[this.node] ? nodeView(this.node) : null;
    },
    menu() {
      return nodeActions(this.view, true).filter((item) => !BUTTONS.includes(item.id));
    },
    facts() {
      const node = this.view;
      const limit = (speed) => (speed ? format.speed(speed) : t("fact.unlimited"));
      // The node's own peak is an average that fades, so it may be lower than the chart beside it.
      const peak = Math.max(node.peak || 0, node.down, ...(state.speedHistory.nodes[node.id] || []));
      return [
        { name: t("fact.address"), text: node.address, mono: true },
        { name: t("fact.slots"), text: t("kpi.slots_used", { used: node.used, n: node.slots }) },
        { name: t("fact.down_limit"), text: limit(node.down_limit) },
        { name: t("fact.up_limit"), text: limit(node.up_limit) },
        { name: t("fact.peak"), text: peak ? format.speed(peak) : "—" },
        { name: t("fact.version"), text: node.version },
        { name: t("fact.folder"), text: node.folder, mono: true, wide: true },
      ];
    },
    draining() {
      const { shown_status: status, left, drain_until: until } = this.view;
      if (status !== "draining") return "";
      if (!left) return t(this.view.stop_warnings.length ? "node.drained_but" : "node.drained");
      const text = t("node.draining", { n: left });
      return until > state.now ? `${text} ${t("node.draining_until", { time: format.shortTime(until) })}` : text;
    },
  },
  methods: {
    t,
    translate,
    url,
    speed: format.speed,
    run(action) {
      this.$emit("action", { action, id: this.node });
    },
  },
  template,
};
