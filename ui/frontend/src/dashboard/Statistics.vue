<script>
// The downloaded bytes per day as stacked bars, their totals, and the data caps. The view is in the URL (`by`, `span`).
// The statistics of a year are large, so they are loaded only while this part of the dashboard is scrolled into view.
import { COLORS, Icon, format, onMessage, queryParams, setQuery, state, t, url } from "@/index.js";
import { chartScale } from "@/controls/chart_scale.js";

const SPANS = ["30", "90", "365"]; // days
const GROUPS = ["nodes", "tags"];
const DAY_MS = 86400000;
const REFRESH_MS = 30000;

const sum = (values) => values.reduce((total, value) => total + value, 0);
const chosen = (name, values) => values.find((value) => value === queryParams().get(name)) || values[0];

export default {
  components: { Icon },
  emits: ["load"],
  data: () => ({ statistics: null, pointed: null, spans: SPANS, groups: GROUPS }),
  computed: {
    span: () => chosen("span", SPANS),
    by: () => chosen("by", GROUPS),
    // The bytes of every day in the chosen span up to today, including the days without downloads.
    days() {
      const known = new Map(this.statistics.days.map((usage) => [usage.day, usage[this.by]]));
      const first = Date.parse(this.statistics.today) - (this.span - 1) * DAY_MS;
      return Array.from({ length: this.span }, (_, i) => {
        const day = new Date(first + i * DAY_MS).toISOString().slice(0, 10);
        const bytes = new Map(Object.entries(known.get(day) || {}));
        return { day, bytes, total: sum([...bytes.values()]) };
      });
    },
    // The nodes or tags by which the bars are divided, with their totals and colors, the largest first.
    series() {
      return [...new Set(this.days.flatMap(({ bytes }) => [...bytes.keys()]))]
        .map((name) => ({ name, total: sum(this.days.map(({ bytes }) => bytes.get(name) || 0)) }))
        .sort((a, b) => b.total - a.total)
        .map(({ name, total }, i) => {
          const color = Object.values(state.nodes).find((node) => node.name === name)?.color ?? (2 * i) % (COLORS - 1);
          return { name, total, fill: `var(--ac-node-${color})` };
        });
    },
    hasTags: ({ statistics }) => statistics.days.some((usage) => Object.keys(usage.tags).length),
    // Whether to show this month's use of each internet connection.
    // With only one, and no cap, it would repeat the totals.
    showsUplinks: ({ statistics }) => statistics.uplinks.length > 1 || statistics.uplinks.some((uplink) => uplink.cap),
    highest() {
      return Math.max(...this.days.map(({ total }) => total));
    },
    scale: ({ highest }) => chartScale(highest).reverse(),
    // The bars as one SVG path for each node or tag. A day is one unit wide, and the chart is 100 units high.
    bars() {
      const tops = this.days.map(() => 100);
      return this.series.map(({ name, fill }) => {
        const boxes = this.days.map(({ bytes }, i) => {
          const height = (100 * (bytes.get(name) || 0)) / this.scale[0];
          tops[i] -= height;
          return height ? `M${i + 0.1} ${tops[i]}h.8v${height}h-.8z` : "";
        });
        return { name, fill, path: boxes.join("") };
      });
    },
    // The totals of the day that the user points at, or else of all days.
    totals() {
      const day = this.days[this.pointed];
      const rows = this.series.map((row) => ({ ...row, total: day ? day.bytes.get(row.name) || 0 : row.total }));
      const title = day ? format.date(day.day) : t("statistics.days", { n: this.span });
      return { rows, title, all: sum(rows.map(({ total }) => total)) };
    },
  },
  mounted() {
    this.unsubscribe = onMessage("statistics", ({ statistics }) => {
      this.statistics = Object.freeze(statistics);
    });
    this.observer = new IntersectionObserver((entries) => this.follow(entries.at(-1).isIntersecting));
    this.observer.observe(this.$el);
  },
  unmounted() {
    this.unsubscribe();
    this.observer.disconnect();
    clearInterval(this.timer);
  },
  methods: {
    t,
    url,
    setQuery,
    size: format.size,
    date: format.date,
    uplinkName: ({ name }) => (name === "default" ? t("statistics.default_uplink") : name),
    follow(isInView) {
      clearInterval(this.timer);
      if (!isInView) return;
      this.load();
      this.timer = setInterval(this.load, REFRESH_MS);
    },
    load() {
      if (!document.hidden && state.summary.connected !== false) this.$emit("load");
    },
    point({ currentTarget, clientX }) {
      const { left, width } = currentTarget.getBoundingClientRect();
      this.pointed = Math.floor((this.span * (clientX - left)) / width);
    },
  },
};
</script>

<template>
  <div class="ac-statistics">
    <div v-if="statistics?.days.length" class="ac-columns">
      <section class="ac-card ac-days">
        <div class="ac-card-head">
          <h2>{{ t("statistics.per_day") }}</h2>
          <div v-if="hasTags" class="ac-segments">
            <button
              v-for="name in groups"
              :key="name"
              type="button"
              :aria-pressed="by === name"
              @click="setQuery({ by: name })"
            >
              {{ t("statistics.by." + name) }}
            </button>
          </div>
          <div class="ac-segments">
            <button v-for="n in spans" :key="n" type="button" :aria-pressed="span === n" @click="setQuery({ span: n })">
              {{ t("statistics.days", { n }) }}
            </button>
          </div>
        </div>
        <div v-if="!highest" class="ac-empty">
          <Icon name="chart" />
          <b>{{ t("statistics.none." + by, { n: span }) }}</b>
        </div>
        <div v-else class="ac-days-plot" dir="ltr">
          <div class="ac-days-scale">
            <small v-for="bytes in scale" :key="bytes" class="ac-num">{{ size(bytes) }}</small>
          </div>
          <svg
            :style="{ '--steps': scale.length - 1 }"
            :viewBox="'0 0 ' + span + ' 100'"
            preserveAspectRatio="none"
            role="img"
            :aria-label="t('statistics.per_day')"
            @pointermove="point"
            @pointerdown="point"
            @mouseleave="pointed = null"
          >
            <rect v-if="pointed !== null" :x="pointed" width="1" height="100" />
            <path v-for="bar in bars" :key="bar.name" :d="bar.path" :fill="bar.fill" />
          </svg>
        </div>
        <p v-if="highest" dir="ltr">
          <small>{{ date(days[0].day) }}</small>
          <small>{{ t("day.today") }}</small>
        </p>
      </section>
      <section class="ac-card ac-totals">
        <div class="ac-card-head">
          <h2>{{ totals.title }}</h2>
          <small>{{ size(totals.all) }}</small>
        </div>
        <div v-for="row in totals.rows" :key="row.name" class="ac-usage">
          <bdi class="ac-truncate">{{ row.name || t("statistics.others") }}</bdi>
          <span class="ac-num">{{ size(row.total) }}</span>
          <span class="ac-bar">
            <i :style="{ width: (100 * row.total) / (totals.all || 1) + '%', background: row.fill }"></i>
          </span>
        </div>
      </section>
    </div>
    <section v-if="statistics && showsUplinks" class="ac-card ac-uplinks">
      <div class="ac-card-head">
        <h2>{{ t("statistics.month") }}</h2>
        <small>{{ t("statistics.resets", { day: date(statistics.resets_on) }) }}</small>
        <a class="ac-more-link" :href="url('/settings?focus=data_cap')">
          {{ t("statistics.set_cap") }}<Icon name="chevron-right" />
        </a>
      </div>
      <div v-for="uplink in statistics.uplinks" :key="uplink.name" class="ac-usage">
        <span class="ac-truncate">
          <b>{{ uplinkName(uplink) }}</b>{{ " " }}<bdi class="ac-muted">{{ uplink.nodes.join(", ") }}</bdi>
        </span>
        <span class="ac-num">{{ size(uplink.used) }} {{ uplink.cap ? t("of", { size: size(uplink.cap) }) : "" }}</span>
        <span v-if="uplink.cap" :class="['ac-bar', uplink.used >= uplink.cap && 'ac-tone-error']">
          <i :style="{ width: (100 * uplink.used) / uplink.cap + '%' }"></i>
        </span>
      </div>
    </section>
  </div>
</template>
