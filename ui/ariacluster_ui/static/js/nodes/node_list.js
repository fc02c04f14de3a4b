// All nodes, as cards or as a table. Filter, sort order and view are in the URL.
import { Icon, Menu, format, navigate, queryParams, setQuery, state, t, translate, url } from "ariacluster";
import { LoadBars, Slots, SpeedLine, nodeActions, nodeView } from "ariacluster/nodes/status_and_menu.js";

const FILTERS = {
  all: () => true,
  busy: (node) => node.status === "busy",
  idle: (node) => node.status === "online",
  draining: (node) => node.status === "draining",
  offline: (node) => node.offline,
};
const SORT_KEYS = {
  name: (node) => node.name.toLowerCase(),
  down: (node) => -node.down,
  cpu: (node) => -node.cpu,
  free: (node) => node.free || 0,
  used: (node) => -node.used / (node.slots || 1),
};
const MAX_CARDS = 24; // with more nodes, the table is the default

export default {
  components: { Icon, LoadBars, Menu, Slots, SpeedLine },
  emits: ["action", "invite", "join"],
  data: () => ({ state, filters: Object.keys(FILTERS), sorts: Object.keys(SORT_KEYS) }),
  computed: {
    search: () => queryParams().get("q") || "",
    show: () => (FILTERS[queryParams().get("show")] ? queryParams().get("show") : "all"),
    sort: () => (SORT_KEYS[queryParams().get("sort")] ? queryParams().get("sort") : "name"),
    view: () => queryParams().get("view") || (Object.keys(state.nodes).length > MAX_CARDS ? "rows" : "cards"),
    all: () => Object.keys(state.nodes).map(nodeView),
    counts() {
      return Object.fromEntries(this.filters.map((filter) => [filter, this.all.filter(FILTERS[filter]).length]));
    },
    nodes() {
      const text = this.search.trim().toLowerCase();
      const key = SORT_KEYS[this.sort];
      return this.all
        .filter(FILTERS[this.show])
        .filter(
          (node) =>
            !text || [node.name, node.address, ...node.tags].some((field) => field.toLowerCase().includes(text)),
        )
        .sort((a, b) => (key(a) < key(b) ? -1 : key(a) > key(b) ? 1 : a.name.localeCompare(b.name)));
    },
  },
  mounted() {
    addEventListener("keydown", this.onKey);
  },
  unmounted() {
    removeEventListener("keydown", this.onKey);
  },
  methods: {
    t,
    translate,
    url,
    nodeActions,
    setQuery,
    speed: format.speed,
    size: format.size,
    percent: format.wholePercent,
    run(node, action) {
      if (action === "open") navigate(`/nodes/${node.id}`);
      else this.$emit("action", { action, id: node.id });
    },
    onKey(event) {
      if (event.key !== "/" || event.metaKey || event.ctrlKey || event.target.closest?.("input, textarea, dialog"))
        return;
      event.preventDefault();
      this.$refs.search?.focus();
    },
  },
  template: `
<div class="ac-nodes">
  <div v-if="all.length > 1" class="ac-toolbar">
    <div class="ac-filters" role="group" :aria-label="t('nodes.filter')">
      <template v-for="f in filters" :key="f"><button v-if="f === 'all' || counts[f] || f === show" type="button" class="ac-filter" :aria-pressed="show === f ? 'true' : 'false'" @click="setQuery({show: f === 'all' ? null : f})">{{ t('nodes.show.' + f) }}<small>{{ counts[f] }}</small></button></template>
    </div>
    <div class="ac-toolbar-end">
      <label class="ac-search"><Icon name="search"/><input ref="search" data-ac-search class="ac-input" type="search" :value="search" :placeholder="t('nodes.search')" :aria-label="t('nodes.search')" @input="setQuery({q: $event.target.value})" @keydown.esc="$event.target.blur()"><kbd class="ac-desktop-only">/</kbd></label>
      <label class="ac-select"><span class="ac-visually-hidden">{{ t('nodes.sort') }}</span><select class="ac-input" :value="sort" @change="setQuery({sort: $event.target.value === 'name' ? null : $event.target.value})"><option v-for="o in sorts" :key="o" :value="o">{{ t('nodes.sort.' + o) }}</option></select></label>
      <div class="ac-segments ac-desktop-only" role="group" :aria-label="t('nodes.view')">
        <button v-for="v in ['cards', 'rows']" :key="v" type="button" :aria-pressed="view === v ? 'true' : 'false'" :aria-label="t('nodes.view.' + v)" :title="t('nodes.view.' + v)" @click="setQuery({view: v})"><Icon :name="v === 'cards' ? 'layout-dashboard' : 'list'"/></button>
      </div>
    </div>
  </div>
  <div v-if="view === 'cards' || state.phone" class="ac-node-cards">
    <article v-for="node in nodes" :key="node.id" :class="['ac-card', 'ac-node', node.offline && 'ac-offline']" :aria-label="node.name">
      <header><a class="ac-node-id" :href="url('/nodes/' + node.id)"><span class="ac-letter-tile" :style="{background: node.fill}">{{ node.letter }}</span>
        <span><b class="ac-truncate"><bdi>{{ node.name }}</bdi></b><small class="ac-truncate">{{ node.shortAddress }}</small></span></a>
        <span :class="'ac-pill ac-tone-' + node.pill.tone"><Icon :name="node.pill.icon"/>{{ node.pill.text }}</span></header>
      <p v-if="node.problem" class="ac-warning">{{ translate(node.problem) }}</p>
      <div class="ac-node-speeds"><span class="ac-down"><Icon name="arrow-down"/>{{ speed(node.down) }}</span><span class="ac-up"><Icon name="arrow-up"/>{{ speed(node.up) }}</span><Slots :node="node" :max-bars="5"/></div>
      <SpeedLine :id="node.id" :fill="node.fill"/>
      <LoadBars :node="node"/>
      <footer><span class="ac-tags"><span v-for="tag in node.tags" :key="tag" class="ac-tag"><Icon name="tag"/><bdi class="ac-truncate">{{ tag }}</bdi></span><span v-if="node.limit" class="ac-tag" :title="t('node.limited')"><Icon name="gauge"/>{{ node.limit }}</span></span>
        <a v-if="node.shown_status === 'draining'" class="ac-more-link" :href="url('/nodes/' + node.id)">{{ t('node.left', {n: node.left || 0}) }}<Icon name="chevron-right"/></a>
        <small v-else class="ac-muted">{{ node.uptimeText }}</small>
        <Menu :items="nodeActions(node)" :label="t('node.menu', {name: node.name})" @pick="run(node, $event)"/></footer>
    </article>
  </div>
  <div v-else class="ac-card ac-scroll"><table class="ac-table">
    <thead><tr><th>{{ t('nodes.col.name') }}</th><th>{{ t('nodes.col.status') }}</th><th class="ac-right">{{ t('kpi.down') }}</th><th class="ac-sparkline-column"><span class="ac-visually-hidden">{{ t('chart.span') }}</span></th><th class="ac-right">{{ t('kpi.up') }}</th><th>{{ t('nodes.col.slots') }}</th><th class="ac-right">{{ t('node.cpu') }}</th><th>{{ t('nodes.col.free') }}</th><th>{{ t('nodes.col.tags') }}</th><th><span class="ac-visually-hidden">{{ t('nodes.col.actions') }}</span></th></tr></thead>
    <tbody><tr v-for="node in nodes" :key="node.id" :class="node.offline && 'ac-offline'">
      <td><a class="ac-chip-node" :href="url('/nodes/' + node.id)"><i :style="{background: node.fill}"></i><b><bdi>{{ node.name }}</bdi></b></a></td>
      <td><span :class="'ac-pill ac-tone-' + node.pill.tone"><Icon :name="node.pill.icon"/>{{ node.pill.text }}</span></td>
      <td class="ac-right ac-num"><b>{{ speed(node.down) }}</b></td><td><SpeedLine :id="node.id" :fill="node.fill" :width="90" :height="22" :points="90"/></td><td class="ac-right ac-num">{{ speed(node.up) }}</td>
      <td class="ac-num">{{ node.used }}/{{ node.slots }}</td><td class="ac-right ac-num">{{ node.offline ? '—' : percent(node.cpu) }}</td>
      <td><span class="ac-disk-cell"><span :class="'ac-bar ac-tone-' + node.tone"><i :style="{width: 100 * node.diskUsed + '%'}"></i></span><span class="ac-num">{{ node.disk ? size(node.free) : '—' }}</span></span></td>
      <td><span class="ac-tags"><span v-for="tag in node.tags" :key="tag" class="ac-tag"><bdi class="ac-truncate">{{ tag }}</bdi></span><span v-if="node.limit" class="ac-tag"><Icon name="gauge"/>{{ node.limit }}</span></span></td>
      <td><Menu :items="nodeActions(node)" :label="t('node.menu', {name: node.name})" @pick="run(node, $event)"/></td>
    </tr></tbody></table></div>
  <div v-if="state.ready && !nodes.length" class="ac-card ac-empty"><Icon name="server"/><b>{{ t(all.length ? 'nodes.none' : 'nodes.empty') }}</b><p>{{ t(all.length ? 'nodes.none_text' : 'nodes.empty_text') }}</p>
    <button v-if="all.length" type="button" class="ac-button" @click="setQuery({q: null, show: null})">{{ t('filter.clear') }}</button></div>
  <div v-if="all.length === 1" class="ac-card ac-empty"><Icon name="plus"/><b>{{ t('nodes.only_one') }}</b>
    <template v-if="state.summary.mode === 'open'"><p>{{ t('nodes.only_one_text') }}</p><code class="ac-code">ariacluster up</code></template>
    <div class="ac-empty-actions"><button type="button" class="ac-button" @click="$emit('invite')"><Icon name="plus"/>{{ t('add_machine.title') }}</button>
      <button type="button" class="ac-button" @click="$emit('join')"><Icon name="merge"/>{{ t('join_dialog.title') }}</button></div></div>
  <p v-else-if="all.length" class="ac-empty-actions"><button type="button" class="ac-button" @click="$emit('invite')"><Icon name="plus"/>{{ t('add_machine.title') }}</button>
    <button type="button" class="ac-button" @click="$emit('join')"><Icon name="merge"/>{{ t('join_dialog.title') }}</button></p>
</div>`,
};
