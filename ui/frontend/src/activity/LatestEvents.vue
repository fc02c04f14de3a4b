<script>
// A card with the latest history entries of the cluster, or of one node.
import { Icon, format, state, t, url } from "@/index.js";
import { foldEvents } from "@/activity/outcomes.js";
import EventText from "@/activity/EventText.vue";

const MAX_LINES = 6;

export default {
  components: { EventText, Icon },
  props: { node: String },
  computed: {
    rows: ({ node }) => foldEvents(state.history.filter((row) => !node || row.node === node)).slice(0, MAX_LINES),
  },
  methods: {
    t,
    url,
    age(row) {
      const seconds = state.now - row.at;
      return seconds < 1.5 ? t("now") : format.age(seconds);
    },
  },
};
</script>

<template>
  <section class="ac-card ac-feed" :aria-label="t('nav.activity')">
    <div class="ac-card-head">
      <h2>{{ t("nav.activity") }}</h2>
      <a class="ac-more-link" :href="url(node ? '/activity?node=' + node : '/activity')">
        {{ t("activity.view_all") }}<Icon name="chevron-right" />
      </a>
    </div>
    <ul v-if="rows.length" class="ac-list">
      <li v-for="row in rows" :key="row.key">
        <component :is="row.to ? 'a' : 'div'" :href="row.to ? url(row.to) : null" class="ac-feed-row">
          <span :class="'ac-icon-tile ac-tone-' + row.tone"><Icon :name="row.icon" /></span>
          <EventText :line="row" />
          <time :datetime="new Date(row.at * 1000).toISOString()">{{ age(row) }}</time>
        </component>
      </li>
    </ul>
    <div v-else class="ac-empty">
      <Icon name="activity" />
      <b>{{ t("activity.empty") }}</b>
      <p>{{ t("activity.empty_text") }}</p>
    </div>
  </section>
</template>
