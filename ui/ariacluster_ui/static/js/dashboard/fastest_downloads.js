// The dashboard's card with the downloads and deliveries that are under way, and the numbers of the others.
import { Icon, NodeChip, format, sparkline, state, t, translate, url } from "ariacluster";
import { deliveryText } from "ariacluster/task_list/cells.js";
import template from "ariacluster/dashboard/fastest_downloads.vue";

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
  template,
};
