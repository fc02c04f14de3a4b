<script>
// Key figures of the cluster: speeds, slots, and the free space where files go.
import { Icon, format, sparkline, state, t } from "@/index.js";

const SPARKLINE_POINTS = 150;
const ICONS = { down: "arrow-down", up: "arrow-up", lan: "network" };

export default {
  components: { Icon },
  props: { destination: Object },
  emits: ["load"],
  computed: {
    summary: () => state.summary,
    usedSlotsPercent: ({ summary }) => (summary.slots_total ? (100 * summary.slots_used) / summary.slots_total : 0),
    speeds() {
      return Object.entries(ICONS).map(([direction, icon]) => {
        const [value, unit] = format.speedParts(state.summary[direction] || 0);
        const points = state.speedHistory[direction];
        const line = sparkline(points.slice(-SPARKLINE_POINTS), 200, 66, { top: 16 });
        return {
          direction,
          icon,
          label: t(`kpi.${direction}`),
          value,
          unit,
          peak: format.speed(Math.max(state.summary[direction] || 0, ...points)),
          line,
        };
      });
    },
    // The free space for new files. If files stay where they are downloaded, it is the sum of all disks, each
    // counted once. Otherwise each node of the destination gets every file, so the fullest disk counts.
    free() {
      const { nodes: names = [], scattered } = this.destination ?? {};
      const disks = Object.values(state.nodes)
        .filter((node) => names.includes(node.name) && node.status !== "offline")
        .map((node) => ({ ...state.nodeStats[node.id], name: node.name, id: node.disk_id }))
        .filter((disk) => disk.disk)
        .sort((a, b) => a.free - b.free);
      if (!disks.length) return { value: "—", used: 0, note: names.length ? t("kpi.offline", { node: names[0] }) : "" };
      const isFirstOfItsDisk = (disk, index) => disks.findIndex(({ id }) => id === disk.id) === index;
      const counted = scattered ? disks.filter(isFirstOfItsDisk) : disks.slice(0, 1);
      const nodeCount = scattered ? disks.length : 1;
      const [free, total] = ["free", "disk"].map((field) => counted.reduce((sum, disk) => sum + disk[field], 0));
      const [value, unit] = format.sizeParts(free);
      const note = t("kpi.on_nodes", { size: format.size(total), n: nodeCount, node: disks[0].name });
      return { value, unit, note, used: 1 - free / total, tone: counted.at(-1).tone };
    },
    // A value that changes when the destination of new files may have changed: with the nodes, and with the settings.
    version() {
      const change = state.history.find((row) => row.kind === "settings_changed");
      return [state.summary.connected, Object.keys(state.nodes), change?.seq].join();
    },
  },
  mounted() {
    this.$watch("version", () => state.summary.connected && this.$emit("load"), { immediate: true });
  },
  methods: { t, count: format.count },
};
</script>

<template>
  <div class="ac-kpis">
    <div v-for="speed in speeds" :key="speed.direction" :class="'ac-card ac-kpi ac-kpi-' + speed.direction">
      <div class="ac-kpi-name"><Icon :name="speed.icon" />{{ speed.label }}</div>
      <div class="ac-kpi-number">{{ speed.value }}<small>{{ speed.unit }}</small></div>
      <div class="ac-kpi-note">{{ t("kpi.peak", { speed: speed.peak }) }}</div>
      <div class="ac-kpi-sparkline" aria-hidden="true">
        <svg class="ac-sparkline" viewBox="0 0 200 66" preserveAspectRatio="none">
          <path :d="speed.line.line" />
          <path class="ac-area" :d="speed.line.area" />
        </svg>
      </div>
    </div>
    <div class="ac-card ac-kpi" :title="t('kpi.slots_help')">
      <div class="ac-kpi-name"><Icon name="zap" />{{ t("kpi.active") }}</div>
      <div class="ac-kpi-number">
        {{ count(summary.slots_used) }}<small>{{ t("kpi.of_slots", { n: summary.slots_total || 0 }) }}</small>
      </div>
      <div
        class="ac-bar"
        role="img"
        :aria-label="t('kpi.slots_used', { used: summary.slots_used || 0, n: summary.slots_total || 0 })"
      >
        <i :style="{ width: usedSlotsPercent + '%' }"></i>
      </div>
    </div>
    <div class="ac-card ac-kpi">
      <div class="ac-kpi-name"><Icon name="hard-drive" />{{ t("kpi.free") }}</div>
      <div class="ac-kpi-number">{{ free.value }}<small>{{ free.unit }}</small></div>
      <div class="ac-kpi-note ac-truncate">{{ free.note }}</div>
      <div
        :class="'ac-bar ac-tone-' + free.tone"
        role="img"
        :aria-label="t('kpi.disk_used', { percent: Math.round(100 * free.used) })"
      >
        <i :style="{ width: 100 * free.used + '%' }"></i>
      </div>
    </div>
  </div>
</template>
