<script>
// The dashboard's card with the downloads and deliveries that are under way, and the numbers of the others.
import { Icon, NodeChip, format, sparkline, state, t, translate, url } from "@/index.js";
import { deliveryText } from "@/task_list/cells.js";

const listed = (...statuses) => state.fastest.filter((row) => statuses.includes(row.status)).length;

// Return the line that says where a download's bytes go from its node, or why it stands still.
function noteOf(row) {
  if (!row.speed) return [deliveryText(row), translate(row.reason)].filter(Boolean).join(" ");
  return deliveryText(row) || (row.receivers ? t("fastest.followed", { nodes: row.receivers }) : "");
}

export default {
  components: { Icon, NodeChip },
  computed: {
    others() {
      const { downloading = 0, delivering = 0, paused } = state.summary.tasks_by_status ?? {};
      const counts = {
        more: downloading - listed("downloading"),
        waiting: state.summary.tasks_waiting - listed("pending", "queued"),
        delivering: delivering - listed("delivering"),
        paused,
      };
      return Object.entries(counts)
        .filter(([, n]) => n > 0)
        .map(([name, n]) => t(`fastest.${name}`, { n }))
        .join(" · ");
    },
    rows() {
      return state.fastest.map((row) => ({
        ...row,
        line: sparkline(state.taskSpeeds[row.id] || [row.speed], 96, 24, { top: 4, minPoints: 30 }),
        timeLeft: format.timeLeft(row.done, row.total, row.speed),
        note: noteOf(row),
      }));
    },
  },
  methods: { t, url, speed: format.speed, progress: format.progress },
};
</script>

<template>
  <section class="ac-card" :aria-label="t('fastest.title')">
    <div class="ac-card-head">
      <h2>{{ t("fastest.title") }}</h2>
      <small>{{ others }}</small>
      <a class="ac-more-link" :href="url('/downloads')">{{ t("fastest.all") }}<Icon name="chevron-right" /></a>
    </div>
    <ul v-if="rows.length" class="ac-list">
      <li v-for="row in rows" :key="row.id">
        <a class="ac-download-row" :href="url('/downloads/' + row.id)">
          <span>
            <b class="ac-truncate"><bdi>{{ row.name }}</bdi></b>
            <span class="ac-download-progress">
              <span class="ac-bar"><i :style="{ width: row.percent + '%' }"></i></span>
              <span>{{ progress(row) }}</span>
            </span>
          </span>
          <svg class="ac-sparkline" viewBox="0 0 96 24" preserveAspectRatio="none" aria-hidden="true">
            <path :d="row.line.line" />
            <path :d="row.line.area" />
          </svg>
          <span class="ac-download-speed">
            <b v-if="row.verifying">{{ t("state.verifying") }}</b>
            <b v-else-if="row.note && !row.speed">{{ t("fastest.stalled") }}</b>
            <template v-else>
              <b>{{ speed(row.speed) }}</b>
              <small>{{ row.timeLeft }}</small>
            </template>
          </span>
          <NodeChip v-if="row.node" :id="row.node" />
          <small v-if="row.note" class="ac-download-note">{{ row.note }}</small>
        </a>
      </li>
    </ul>
    <div v-else class="ac-empty">
      <Icon name="download" />
      <b>{{ t("fastest.idle") }}</b>
    </div>
  </section>
</template>
