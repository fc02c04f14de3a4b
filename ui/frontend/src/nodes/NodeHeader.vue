<script>
// The top of a node's page: state, facts and actions.
import { Icon, Menu, format, state, t, translate, url } from "@/index.js";
import { nodeActions, nodeView } from "@/nodes/status_and_menu.js";
import LoadBars from "@/nodes/LoadBars.vue";
import Slots from "@/nodes/Slots.vue";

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
      const { status, left, drain_until: until, drained_at_start: isMeantToBeEmpty } = this.view;
      if (status !== "draining" || (isMeantToBeEmpty && !left)) return "";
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
};
</script>

<template>
  <div v-if="view" class="ac-card ac-node-header">
    <div class="ac-node-header-top">
      <span class="ac-letter-tile ac-large" :style="{ background: view.fill }">{{ view.letter }}</span>
      <div class="ac-node-header-name">
        <span class="ac-tags">
          <span :class="'ac-pill ac-tone-' + view.pill.tone"><Icon :name="view.pill.icon" />{{ view.pill.text }}</span>
          <span v-if="view.away" class="ac-pill ac-tone-plain"><Icon name="map-pin" />{{ t("status.away") }}</span>
          <span v-for="tag in view.tags" :key="tag" class="ac-tag">
            <Icon name="tag" />
            <bdi class="ac-truncate">{{ tag }}</bdi>
          </span>
        </span>
        <small class="ac-muted">{{ view.uptimeText }}</small>
      </div>
      <div class="ac-node-header-speeds">
        <span class="ac-down" :title="t('kpi.down')"><Icon name="arrow-down" />{{ speed(view.down) }}</span>
        <span class="ac-up" :title="t('kpi.up')"><Icon name="arrow-up" />{{ speed(view.up) }}</span>
        <small class="ac-muted">{{ view.lanText }}</small>
        <Slots :node="view" />
      </div>
      <div class="ac-node-header-actions">
        <button v-if="view.status === 'draining'" type="button" class="ac-button" @click="run('undrain')">
          <Icon name="play" />{{ t("node.undrain") }}
        </button>
        <button
          v-else
          type="button"
          class="ac-button"
          :disabled="view.offline"
          :title="t('node.drain_help')"
          @click="run('drain')"
        >
          <Icon name="inbox" />{{ t("node.drain") }}
        </button>
        <button type="button" class="ac-button" @click="run('limits')">
          <Icon name="sliders-horizontal" />{{ t("node.limits") }}
        </button>
        <Menu :items="menu" :label="t('node.menu', { name: view.name })" @pick="run" />
      </div>
    </div>
    <p v-if="view.problem" class="ac-warning">{{ translate(view.problem) }}</p>
    <p v-if="draining" class="ac-warning">{{ [draining, ...view.stop_warnings.map(translate)].join(" ") }}</p>
    <div class="ac-node-header-body">
      <LoadBars :node="view" />
      <dl class="ac-facts">
        <div v-for="fact in facts" :key="fact.name" :class="fact.wide && 'ac-wide-field'">
          <dt>{{ fact.name }}</dt>
          <dd :class="['ac-truncate', fact.mono && 'ac-mono']" :title="fact.text">{{ fact.text }}</dd>
        </div>
      </dl>
    </div>
    <section v-if="view.tag_origins.length" class="ac-node-section">
      <h2>{{ t("node_tag.title") }}</h2>
      <p v-for="[tag, origin] in view.tag_origins" :key="tag">
        <Icon name="tag" />
        <span
          ><b><bdi>{{ tag }}</bdi>:</b> {{ translate(origin) }}</span
        >
      </p>
    </section>
    <section v-if="view.routes.length" class="ac-node-section">
      <h2>{{ t("route.title") }}</h2>
      <p v-for="route in view.routes" :key="route.text" :class="route.network === 'none' && 'ac-no-path'">
        <Icon :name="ROUTE_ICONS[route.network]" />
        <span><b>{{ translate(route.from) }}:</b> {{ translate(route.text) }}</span>
      </p>
    </section>
  </div>
  <div v-else-if="state.ready" class="ac-card ac-empty">
    <Icon name="server" />
    <b>{{ t("node.not_found") }}</b>
    <p>{{ t("node.not_found_text") }}</p>
    <a class="ac-button" :href="url('/nodes')">{{ t("nodes.back") }}</a>
  </div>
</template>
