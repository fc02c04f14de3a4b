<script>
// Chart of the download speed by node, stacked, over the last five minutes.
import { COLORS, format, nodeName, state, t } from "@/index.js";
import { chartScale } from "@/controls/chart_scale.js";

const IDLE_SCALE = 1e6; // the top of the speed axis while nothing downloads, in bytes per second
const LEAD_POINTS = 10; // The chart begins this many seconds before the first download.
const MIN_POINTS = 60; // The time axis spans at least this many seconds.
const MAX_LAYERS = 8; // With more nodes than this, the slowest ones share one layer.
const RERANK_INTERVAL = 7; // The nodes that get their own layer are chosen again once in this many updates.
const AXIS_HEIGHT = 22;
const LABEL_MARGIN = 26; // A time label that is fewer pixels from the edge is left out, because it would be cut off.

const add = (a, b) => a.map((value, i) => value + b[i]);
const sum = (values) => values.reduce((total, value) => total + value, 0);
const smooth = (row) =>
  row.map((value, i) => (i && i < row.length - 1 ? (row[i - 1] + 2 * value + row[i + 1]) / 4 : value));
const pathOf = (points) => points.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L");

export default {
  props: { node: String },
  data: () => ({ state, width: 0, height: 0, hovered: null, highlighted: null, ranked: [], updates: 0 }),
  computed: {
    // The number of points shown. The chart begins just before the first download, so that a short one is easy to see.
    length() {
      const { down } = state.speedHistory;
      const first = down.findIndex((speed) => speed > 0);
      return Math.min(down.length, Math.max(MIN_POINTS, down.length - first + LEAD_POINTS));
    },
    // The stacked layers from bottom to top, each as {id, name, fill, values}.
    layers() {
      const zeros = Array(this.length).fill(0);
      const speedsOf = (id) => [...zeros, ...(state.speedHistory.nodes[id] || [])].slice(-this.length || Infinity);
      const shown = this.ranked.filter((id) => state.nodes[id] || state.speedHistory.nodes[id]);
      const colors = new Set();
      const layers = shown.map((id) => ({
        id,
        name: nodeName(id),
        fill: this.pastel(`var(--ac-node-${this.freeColor(state.nodes[id]?.color ?? 0, colors)})`),
        values: speedsOf(id),
      }));
      const others = this.node ? [] : Object.keys(state.speedHistory.nodes).filter((id) => !shown.includes(id));
      if (others.length) {
        const values = others.map(speedsOf).reduce(add, zeros);
        layers.unshift({
          id: "",
          name: t("chart.others", { n: others.length }),
          fill: "color-mix(in srgb, var(--ac-accent) 24%, var(--ac-surface))",
          values,
        });
      }
      return layers;
    },
    // The speeds at the upper edge of each layer, after a first row of zeros for the time axis.
    edges() {
      const edges = [Array(this.length).fill(0)];
      for (const layer of this.layers) edges.push(add(edges.at(-1), layer.values));
      return edges;
    },
    scale() {
      return chartScale(Math.max(0, ...this.edges.at(-1)) * 1.06 || IDLE_SCALE);
    },
    gridLines() {
      return this.scale.map((speed) => ({ speed, y: this.y(speed), text: format.speed(speed) }));
    },
    idle() {
      return state.speedHistory.time > 0 && !this.edges.at(-1).some((speed) => speed > 0);
    },
    pointWidth() {
      return this.width / (Math.max(MIN_POINTS, this.length) - 1);
    },
    paths() {
      const edges = this.edges.map((row) => smooth(row).map((speed, i) => [this.x(i), this.y(speed)]));
      return this.layers.map((layer, i) => {
        if (!this.length) return { ...layer, area: "", line: "" };
        const top = pathOf(edges[i + 1]);
        return { ...layer, area: `M${top}L${pathOf([...edges[i]].reverse())}Z`, line: `M${top}` };
      });
    },
    minutes() {
      const end = Math.round(state.speedHistory.time);
      const points = [...Array(end ? this.length : 0).keys()].map((i) => ({
        x: this.x(i),
        second: end - (this.length - 1 - i),
      }));
      return points
        .filter(({ x, second }) => second % 60 === 0 && x > LABEL_MARGIN && x < this.width - LABEL_MARGIN)
        .map(({ x, second }) => ({ x, text: format.shortTime(second) }));
    },
    tooltip() {
      const index = this.hovered;
      if (index === null || index >= this.length) return null;
      const rows = this.layers
        .map((layer) => ({ ...layer, speed: layer.values[index] }))
        .filter((row) => row.speed)
        .sort((a, b) => b.speed - a.speed);
      const time = format.time(Math.round(state.speedHistory.time) - (this.length - 1 - index));
      const x = this.x(index);
      const position = x > this.width / 2 ? { right: `${this.width - x + 12}px` } : { left: `${x + 12}px` };
      return { x, position, rows, total: sum(rows.map((row) => row.speed)), time };
    },
  },
  watch: {
    "state.speedHistory": {
      immediate: true,
      handler() {
        const nodeCount = Object.keys(state.speedHistory.nodes).length;
        if (this.updates % RERANK_INTERVAL === 0 || this.ranked.length < Math.min(MAX_LAYERS, nodeCount)) this.rank();
        this.updates += 1;
      },
    },
  },
  mounted() {
    this.observer = new ResizeObserver(this.measure);
    this.observer.observe(this.$refs.plot);
    this.measure();
  },
  unmounted() {
    this.observer.disconnect();
  },
  methods: {
    t,
    speed: format.speed,
    pastel: (color) => `color-mix(in srgb, ${color} 82%, var(--ac-surface))`,
    // Return a node's own color or, if another layer has `taken` that, the next free one.
    freeColor(color, taken) {
      let free = color;
      while (taken.has(free) && taken.size < COLORS) free = (free + 1) % COLORS;
      taken.add(free);
      return free;
    },
    strokeOf: (layer) => `var(--ac-node-${state.nodes[layer.id]?.color ?? 0})`,
    // Return a layer's style. The chart of a single node has a lighter area, because a line is drawn above it.
    styleOf(layer) {
      if (!this.node) return { fill: layer.fill };
      return { fill: `color-mix(in srgb, ${this.strokeOf(layer)} 20%, var(--ac-surface))`, stroke: "none" };
    },
    x(index) {
      return this.width - (this.length - 1 - index) * this.pointWidth;
    },
    y(speed) {
      return (this.height - AXIS_HEIGHT) * (1 - speed / this.scale.at(-1)) + 1;
    },
    measure() {
      const box = this.$refs.clip?.getBoundingClientRect();
      if (box) [this.width, this.height] = [box.width, box.height];
    },
    // Choose the fastest nodes to get their own layers, and sort them by name.
    rank() {
      if (this.node) {
        this.ranked = [this.node];
        return;
      }
      const { nodes } = state.speedHistory;
      const ids = Object.keys(nodes).filter((id) => state.nodes[id]);
      const fastest = ids
        .sort((a, b) => sum(nodes[b]) - sum(nodes[a]))
        .slice(0, ids.length > MAX_LAYERS ? MAX_LAYERS - 1 : MAX_LAYERS);
      this.ranked = fastest.sort((a, b) => nodeName(a).localeCompare(nodeName(b)));
    },
    hover(event) {
      const { left } = this.$refs.clip.getBoundingClientRect();
      const index = this.length - 1 - Math.round((this.width - (event.clientX - left)) / this.pointWidth);
      this.hovered = index >= 0 && index < this.length ? index : null;
    },
  },
};
</script>

<template>
  <section class="ac-card ac-chart" :aria-label="t('chart.title')">
    <div class="ac-card-head">
      <h2>{{ node ? t("chart.title_one") : t("chart.title") }}</h2>
      <small>{{ t("chart.span") }}</small>
    </div>
    <ul v-if="!node" class="ac-legend">
      <li v-for="layer in layers" :key="layer.id">
        <button
          type="button"
          @mouseenter="highlighted = layer.id"
          @mouseleave="highlighted = null"
          @focus="highlighted = layer.id"
          @blur="highlighted = null"
        >
          <i :style="{ background: layer.fill }"></i>
          <bdi class="ac-truncate">{{ layer.name }}</bdi>
        </button>
      </li>
    </ul>
    <div class="ac-chart-plot" ref="plot" @pointermove="hover" @pointerleave="hovered = null">
      <svg class="ac-chart-grid" aria-hidden="true">
        <g v-for="line in gridLines" :key="line.speed">
          <line x1="68" x2="100%" :y1="line.y" :y2="line.y" />
          <text x="60" :y="line.y + 4" text-anchor="end">{{ line.text }}</text>
        </g>
      </svg>
      <p v-if="idle" class="ac-chart-empty">{{ t("chart.idle") }}</p>
      <div class="ac-chart-clip" ref="clip">
        <svg role="img" :aria-label="t('chart.now', { speed: speed(edges.at(-1).at(-1) || 0) })">
          <path
            v-for="layer in paths"
            :key="layer.id"
            :d="layer.area"
            :class="['ac-chart-layer', highlighted !== null && highlighted !== layer.id && 'ac-chart-dimmed']"
            :style="styleOf(layer)"
          />
          <template v-if="node">
            <path
              v-for="layer in paths"
              :key="'t' + layer.id"
              :d="layer.line"
              fill="none"
              stroke-width="1.6"
              stroke-linejoin="round"
              :style="{ stroke: strokeOf(layer) }"
            />
          </template>
          <text v-for="minute in minutes" :key="minute.text" :x="minute.x" :y="height - 4" text-anchor="middle">
            {{ minute.text }}
          </text>
        </svg>
        <template v-if="tooltip">
          <div class="ac-crosshair" :style="{ left: tooltip.x + 'px' }"></div>
          <div class="ac-tooltip" :style="tooltip.position">
            <header>
              <span>{{ tooltip.time }}</span>
              <b>{{ speed(tooltip.total) }}</b>
            </header>
            <div v-for="layer in tooltip.rows.slice(0, 9)" :key="layer.id">
              <i :style="{ background: layer.fill }"></i>
              <bdi>{{ layer.name }}</bdi>
              <span>{{ speed(layer.speed) }}</span>
            </div>
          </div>
        </template>
      </div>
    </div>
  </section>
</template>
