// Key figures of the cluster: speeds, slots, queue, disk space.
import { Icon, format, sparkline, state, t, url } from "ariacluster";

const SPARKLINE_POINTS = 150;
const LABELS = { down: "kpi.down", up: "kpi.up" };

export default {
  components: { Icon },
  computed: {
    summary: () => state.summary,
    speeds() {
      return ["down", "up"].map((direction) => {
        const [value, unit] = format.speedParts(state.summary[direction] || 0);
        const points = state.speedHistory[direction];
        const line = sparkline(points.slice(-SPARKLINE_POINTS), 200, 66, { top: 16 });
        return {
          direction,
          label: t(LABELS[direction]),
          value,
          unit,
          peak: format.speed(Math.max(state.summary[direction] || 0, ...points)),
          line,
        };
      });
    },
    free() {
      const { disk_free: free, disk_total: total } = state.summary;
      const [value, unit] = format.sizeParts(free || 0);
      const used = total ? 1 - free / total : 0;
      return { value, unit, used, tone: used > 0.93 ? "error" : used > 0.85 ? "warn" : "accent" };
    },
    failed: () => state.summary.tasks_by_status?.failed || 0,
    paused: () => state.summary.tasks_by_status?.paused || 0,
  },
  methods: { t, url, count: format.count, size: format.size },
  template: `
<div class="ac-kpis">
  <svg width="0" height="0" style="position:absolute" aria-hidden="true"><defs>
    <linearGradient id="ac-fade-down" x1="0" y1="0" x2="0" y2="1"><stop offset="0" stop-color="var(--ac-accent)" stop-opacity=".26"/><stop offset="1" stop-color="var(--ac-accent)" stop-opacity="0"/></linearGradient>
    <linearGradient id="ac-fade-up" x1="0" y1="0" x2="0" y2="1"><stop offset="0" stop-color="var(--ac-up)" stop-opacity=".26"/><stop offset="1" stop-color="var(--ac-up)" stop-opacity="0"/></linearGradient>
  </defs></svg>
  <div v-for="one in speeds" :key="one.direction" :class="'ac-card ac-kpi ac-kpi-' + one.direction">
    <div class="ac-kpi-name"><Icon :name="one.direction === 'down' ? 'arrow-down' : 'arrow-up'"/>{{ one.label }}</div>
    <div class="ac-kpi-number">{{ one.value }}<small>{{ one.unit }}</small></div>
    <div class="ac-kpi-note">{{ t('kpi.peak', {speed: one.peak}) }}</div>
    <div class="ac-kpi-sparkline" aria-hidden="true"><svg class="ac-sparkline" viewBox="0 0 200 66" preserveAspectRatio="none" :style="{'--tone': one.direction === 'down' ? 'var(--ac-accent)' : 'var(--ac-up)'}">
      <path :d="one.line.line"/><path class="ac-area" :d="one.line.area"/></svg></div>
  </div>
  <div class="ac-card ac-kpi">
    <div class="ac-kpi-name"><Icon name="zap"/>{{ t('kpi.active') }}</div>
    <div class="ac-kpi-number">{{ count(summary.slots_used) }}<small>{{ t('kpi.of_slots', {n: summary.slots_total || 0}) }}</small></div>
    <div class="ac-bar" role="img" :aria-label="t('kpi.slots_used', {used: summary.slots_used || 0, n: summary.slots_total || 0})"><i :style="{width: (summary.slots_total ? 100 * summary.slots_used / summary.slots_total : 0) + '%'}"></i></div>
  </div>
  <div class="ac-card ac-kpi">
    <div class="ac-kpi-name"><Icon name="clock"/>{{ t('kpi.waiting') }}</div>
    <div class="ac-kpi-number">{{ count(summary.tasks_waiting) }}</div>
    <div class="ac-kpi-note"><span v-if="paused">{{ t('kpi.paused', {n: paused}) }}</span><span v-if="paused && failed"> · </span><a v-if="failed" :href="url('/downloads?show=failed')">{{ t('kpi.failed', {n: failed}) }}</a><span v-if="!paused && !failed">{{ t('kpi.none_failed') }}</span></div>
  </div>
  <div class="ac-card ac-kpi">
    <div class="ac-kpi-name"><Icon name="hard-drive"/>{{ t('kpi.free') }}</div>
    <div class="ac-kpi-number">{{ free.value }}<small>{{ free.unit }}</small></div>
    <div class="ac-kpi-note" v-if="summary.disk_total">{{ t('of', {size: size(summary.disk_total)}) }}</div>
    <div :class="'ac-bar ac-tone-' + free.tone" role="img" :aria-label="t('kpi.disk_used', {percent: Math.round(100 * free.used)})"><i :style="{width: 100 * free.used + '%'}"></i></div>
  </div>
</div>`,
};
