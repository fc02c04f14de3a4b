<script>
// The history of the cluster by day: new events appear at the top, older ones are loaded when the user scrolls down.
// The filter is in the URL (`show`, `node`).
import { Icon, format, queryParams, setQuery, state, t, url } from "@/index.js";
import { foldEvents } from "@/activity/outcomes.js";
import { olderThan } from "@/state.js";
import EventText from "@/activity/EventText.vue";

const DAY_MS = 86400000;
const midnight = (seconds) => new Date(seconds * 1000).setHours(0, 0, 0, 0);

export default {
  components: { EventText, Icon },
  props: { filters: Object },
  emits: ["older"],
  data: () => ({ state, older: [], loading: false, ended: false }),
  computed: {
    show() {
      const show = queryParams().get("show");
      return this.filters[show] ? show : "";
    },
    node: () => queryParams().get("node") || "",
    rows() {
      const latest = state.history.filter(this.matches);
      return [...latest, ...olderThan(latest, this.older)];
    },
    days() {
      const days = [];
      for (const row of this.rows) {
        const start = midnight(row.at);
        if (days.at(-1)?.start !== start) days.push({ start, name: this.dayName(row.at), rows: [] });
        days.at(-1).rows.push(row);
      }
      return days.map((day) => ({ ...day, rows: foldEvents(day.rows) }));
    },
    // Identifies the current filter, so that an outdated answer is noticed.
    key() {
      return `${this.show}|${this.node}`;
    },
  },
  watch: {
    key() {
      this.older = [];
      this.ended = false;
      this.loadOlder();
    },
  },
  mounted() {
    this.loadOlder();
    this.$el.querySelector('[aria-pressed="true"]')?.scrollIntoView({ block: "nearest", inline: "center" });
    this.observer = new IntersectionObserver(
      (entries) => entries.some((entry) => entry.isIntersecting) && this.loadOlder(),
    );
    this.observer.observe(this.$refs.end);
  },
  unmounted() {
    this.observer.disconnect();
  },
  methods: {
    t,
    url,
    setQuery,
    time: format.time,
    matches(row) {
      return (!this.show || this.filters[this.show].includes(row.kind)) && (!this.node || row.node === this.node);
    },
    loadOlder() {
      if (this.loading || this.ended) return;
      this.loading = true;
      const { show, node, key } = this;
      const oldest = this.older.reduce((least, row) => Math.min(least, row.seq), Infinity);
      const query = { show, node, before: this.older.length ? oldest : null };
      this.$emit("older", query, null, ({ result }) => this.addOlder(key, result));
    },
    // Add the answer for the filter with this `key`. It is null after an error.
    addOlder(key, answer) {
      this.loading = false;
      if (key !== this.key) {
        this.loadOlder(); // The filter has changed since the request.
        return;
      }
      if (!answer) return;
      this.older = [...this.older, ...answer.rows];
      this.ended = answer.ended;
      if (!this.$refs.end) return; // The user has left the page.
      // The new rows may all be repeats, which add no height. Observing the list's end again makes the observer report
      // once more if it is still in view, which loads further rows.
      this.observer.unobserve(this.$refs.end);
      this.$nextTick(() => this.$refs.end && this.observer.observe(this.$refs.end));
    },
    dayName(at) {
      const days = Math.round((midnight(state.now) - midnight(at)) / DAY_MS);
      if (days <= 1) return t(days < 1 ? "day.today" : "day.yesterday");
      return format.day(at);
    },
  },
};
</script>

<template>
  <div class="ac-activity">
    <div class="ac-toolbar">
      <div class="ac-filters" role="group" :aria-label="t('activity.filter')">
        <button
          type="button"
          class="ac-filter"
          :aria-pressed="show ? 'false' : 'true'"
          @click="setQuery({ show: null })"
        >
          {{ t("activity.show.all") }}
        </button>
        <button
          v-for="(kinds, filter) in filters"
          :key="filter"
          type="button"
          class="ac-filter"
          :aria-pressed="show === filter ? 'true' : 'false'"
          @click="setQuery({ show: filter })"
        >
          {{ t("activity.show." + filter) }}
        </button>
      </div>
      <div class="ac-toolbar-end">
        <label class="ac-select">
          <span class="ac-visually-hidden">{{ t("tasks.node") }}</span>
          <select class="ac-input" :value="node" @change="setQuery({ node: $event.target.value || null })">
            <option value="">{{ t("tasks.any_node") }}</option>
            <option
              v-for="member in Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name))"
              :key="member.id"
              :value="member.id"
            >
              {{ member.name }}
            </option>
          </select>
        </label>
      </div>
    </div>
    <section v-for="day in days" :key="day.start" class="ac-card ac-day">
      <div class="ac-card-head">
        <h2>{{ day.name }}</h2>
      </div>
      <ol class="ac-list">
        <li v-for="row in day.rows" :key="row.key">
          <component :is="row.to ? 'a' : 'div'" :href="row.to ? url(row.to) : null" class="ac-event">
            <time :datetime="new Date(row.at * 1000).toISOString()">{{ time(row.at) }}</time>
            <span :class="'ac-icon-tile ac-tone-' + row.tone"><Icon :name="row.icon" /></span>
            <EventText :line="row" />
            <span v-if="row.client" class="ac-tag" :title="t('activity.requested_by', { client: row.client })">
              <Icon name="user" />
              <bdi class="ac-truncate">{{ row.client }}</bdi>
            </span>
          </component>
        </li>
      </ol>
    </section>
    <div v-if="!rows.length && ended" class="ac-card ac-empty">
      <Icon name="activity" />
      <b>{{ t(show || node ? "activity.none" : "activity.empty") }}</b>
      <p>{{ t(show || node ? "activity.none_text" : "activity.empty_text") }}</p>
      <button v-if="show || node" type="button" class="ac-button" @click="setQuery({ show: null, node: null })">
        {{ t("filter.clear") }}
      </button>
    </div>
    <div ref="end" class="ac-list-end"><span v-if="rows.length && ended">{{ t("activity.end") }}</span></div>
  </div>
</template>
