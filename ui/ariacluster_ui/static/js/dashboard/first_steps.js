// Cards that tell a new user what to do first, shown while the cluster has no downloads.
// The password comes first, because locking the cluster resets the settings that ordinary visitors have made before.
import { Icon, state, t, url } from "ariacluster";
import template from "ariacluster/dashboard/first_steps.vue";

export default {
  components: { Icon },
  props: { destination: Object },
  emits: ["add", "invite"],
  computed: {
    isShown: () => state.summary.tasks_total === 0,
    isOpen: () => state.summary.mode === "open",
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
    // The form is not a NiceGUI page, so it needs a full page load.
    // NiceGUI would intercept a plain link, and not find it.
    openLockForm: () => location.assign(url("/lock")),
  },
  template,
};
