// The dashboard's card with the fastest running downloads, and the numbers of those that wait, are paused or don't fit.
import { Icon, NodeChip, format, sparkline, state, t, url } from "ariacluster";
import template from "ariacluster/dashboard/fastest_downloads.vue";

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
  methods: { t, url, speed: format.speed, progress: format.progress },
  template,
};
