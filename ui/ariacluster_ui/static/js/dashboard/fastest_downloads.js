// The running downloads, the fastest first, and the number of the others.
import { Icon, NodeChip, format, sparkline, state, t, url } from "ariacluster";

export default {
  components: { Icon, NodeChip },
  computed: {
    delivering: () => state.summary.tasks_by_status?.delivering,
    others({ delivering }) {
      const { downloading = 0, paused } = state.summary.tasks_by_status ?? {};
      const counts = {
        more: downloading - state.fastest.length,
        waiting: state.summary.tasks_waiting,
        delivering,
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
      }));
    },
  },
  methods: { t, url, size: format.size, speed: format.speed, percent: format.percent },
  template: `
<section class="ac-card" :aria-label="t('fastest.title')">
  <div class="ac-card-head"><h2>{{ t('fastest.title') }}</h2><small>{{ others }}</small><a class="ac-more-link" :href="url('/downloads')">{{ t('fastest.all') }}<Icon name="chevron-right"/></a></div>
  <ul v-if="rows.length" class="ac-list">
    <li v-for="r in rows" :key="r.id"><a class="ac-download-row" :href="url('/downloads/' + r.id)">
      <span><b class="ac-truncate"><bdi>{{ r.name }}</bdi></b>
        <span class="ac-download-progress"><span class="ac-bar"><i :style="{width: r.percent + '%'}"></i></span><span>{{ r.total ? percent(r.percent) + ' ' + t('of', {size: size(r.total)}) : size(r.done) }}</span></span></span>
      <svg class="ac-sparkline" viewBox="0 0 96 24" preserveAspectRatio="none" aria-hidden="true"><path :d="r.line.line"/><path :d="r.line.area"/></svg>
      <span class="ac-download-speed"><b>{{ speed(r.speed) }}</b><small>{{ r.timeLeft }}</small></span>
      <NodeChip v-if="r.node" :id="r.node"/>
    </a></li>
  </ul>
  <div v-else-if="delivering" class="ac-empty"><Icon name="arrow-right"/><b>{{ t('fastest.undelivered', {n: delivering}) }}</b>
    <a class="ac-button" :href="url('/downloads?show=delivering')">{{ t('fastest.show_undelivered') }}</a></div>
  <div v-else class="ac-empty"><Icon name="download"/><b>{{ t('fastest.idle') }}</b></div>
</section>`,
};
