// A card with the latest history entries of the cluster, or of one node.
import { Icon, format, state, t, url } from "ariacluster";
import { EventText, foldEvents } from "ariacluster/activity/outcomes.js";
import template from "ariacluster/activity/latest_events.vue";

const MAX_LINES = 6;

export default {
  components: { EventText, Icon },
  props: { node: String },
  computed: {
    rows: ({ node }) => foldEvents(state.history.filter((row) => !node || row.node === node)).slice(0, MAX_LINES),
  },
  methods: {
    t,
    url,
    age(row) {
      const seconds = state.now - row.at;
      return seconds < 1.5 ? t("now") : format.age(seconds);
    },
  },
  template,
};
