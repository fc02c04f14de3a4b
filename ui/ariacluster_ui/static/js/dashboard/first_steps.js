// Cards that tell a new user what to do first, shown while the cluster has no downloads.
import { Icon, ownUrl, state, t, url } from "ariacluster";
import template from "ariacluster/dashboard/first_steps.vue";

export default {
  components: { Icon },
  props: { destination: Object },
  emits: ["add", "invite", "phone"],
  computed: {
    isShown: () => state.summary.tasks_total === 0,
    whereFilesGo({ destination }) {
      if (!destination) return "";
      if (destination.scattered) return t("first_steps.files_scattered");
      const folder = Object.values(state.nodes).find((node) => node.name === destination.nodes[0])?.folder;
      return t("first_steps.files_text", { folder, nodes: destination.nodes.join(", ") });
    },
  },
  methods: {
    t,
    url,
    ownUrl,
  },
  template,
};
