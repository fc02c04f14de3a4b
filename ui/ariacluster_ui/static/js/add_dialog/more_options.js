// The fields under "More options". A field is left out if these downloads have no use for it, unless it has a value.
import { state, t } from "ariacluster";
import template from "ariacluster/add_dialog/more_options.vue";

const PRIORITIES = ["low", "normal", "high", "urgent"];

export const MoreOptions = {
  props: {
    values: Object,
    offered: Object, // which optional fields are useful; see `offered` in form.js
    limits: Array, // the names of the limits; all but the first are only for torrents
    field: String, // the name of the field that has an error
    isFolder: Boolean,
  },
  data: () => ({ priorities: PRIORITIES }),
  computed: {
    nodes: () =>
      Object.values(state.nodes)
        .filter((node) => !node.drained_at_start)
        .sort((a, b) => a.name.localeCompare(b.name)),
    shownLimits: ({ limits, offered, values }) =>
      limits.filter((name, index) => index === 0 || offered.seeding || values[name]),
  },
  methods: {
    t,
    attributes(name) {
      const invalid = this.field === name ? "true" : null;
      return { name, "aria-invalid": invalid, autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
    },
  },
  template,
};
