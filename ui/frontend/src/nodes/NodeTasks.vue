<script>
// The running downloads of one node, or those that hold up its drain.
import { Icon, format, onMessage, t, translate, url } from "@/index.js";

export default {
  components: { Icon },
  props: { node: String, name: String },
  data: () => ({ rows: [], loaded: false }),
  created() {
    this.unsubscribe = onMessage("node_tasks", (message) => {
      this.rows = message.rows;
      this.loaded = true;
    });
  },
  unmounted() {
    this.unsubscribe();
  },
  methods: {
    t,
    translate,
    url,
    speed: format.speed,
    progress: format.progress,
    timeLeft: (row) => format.timeLeft(row.done, row.total, row.speed),
  },
};
</script>

<template>
  <section class="ac-card" :aria-label="t('node.tasks')">
    <div class="ac-card-head">
      <h2>{{ t(rows[0]?.reason ? "drain.waits" : "node.tasks") }}</h2>
      <a class="ac-more-link" :href="url('/downloads?node=' + encodeURIComponent(name))">
        {{ t("node.all_tasks") }}<Icon name="chevron-right" />
      </a>
    </div>
    <ul v-if="rows.length" class="ac-list">
      <li v-for="row in rows" :key="row.id">
        <a class="ac-download-row ac-compact" :href="url('/downloads/' + row.id)">
          <span>
            <b class="ac-truncate"><bdi>{{ row.name }}</bdi></b>
            <small v-if="row.reason" class="ac-muted">{{ translate(row.reason) }}</small>
            <span class="ac-download-progress">
              <span class="ac-bar"><i :style="{ width: row.percent + '%' }"></i></span>
              <span>{{ progress(row) }}</span>
            </span>
          </span>
          <span class="ac-download-speed">
            <b>{{ row.verifying ? t("state.verifying") : speed(row.speed) }}</b>
            <small v-if="!row.verifying">{{ timeLeft(row) }}</small>
          </span>
        </a>
      </li>
    </ul>
    <div v-else-if="loaded" class="ac-empty">
      <Icon name="inbox" />
      <b>{{ t("node.no_tasks") }}</b>
      <p>{{ t("node.no_tasks_text") }}</p>
    </div>
    <div v-else class="ac-skeleton"></div>
  </section>
</template>
