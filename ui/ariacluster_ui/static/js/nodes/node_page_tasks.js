// The running downloads of one node, or those that hold up its drain.
import { Icon, format, onMessage, t, translate, url } from "ariacluster";
import template from "ariacluster/nodes/node_page_tasks.vue";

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
  template,
};
