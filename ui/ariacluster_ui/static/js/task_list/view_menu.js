// The menu that groups the list, and chooses its columns and the height of its rows.
// This browser remembers the choices.
import { Icon, preference, t } from "ariacluster";
import template from "ariacluster/task_list/view_menu.vue";

// The columns that the user can hide and resize.
// The column with the name is always shown, and gets the remaining width.
export const COLUMNS = ["status", "progress", "speed", "eta", "node", "size"];
const GROUPS = ["node", "tag"]; // sort orders with a heading above each group

const detailed = preference("detailed-rows", false);
const shown = preference("columns", COLUMNS);
export const widths = preference("column-widths", {});

// Return the classes and the style that apply these choices to the element around the list; see task_list.css.
export const listAppearance = () => ({
  class: [
    detailed.value && "ac-detailed",
    COLUMNS.filter((column) => !shown.value.includes(column)).map((column) => "ac-hide-" + column),
  ],
  style: Object.fromEntries(Object.entries(widths.value).map(([column, width]) => [`--${column}`, `${width}px`])),
});

export const ViewMenu = {
  components: { Icon },
  props: { sort: String },
  emits: ["sort"],
  setup: () => ({ t, detailed, shown, columns: COLUMNS, groups: GROUPS }),
  data: () => ({ position: {} }),
  methods: {
    place({ currentTarget }) {
      const { bottom, left } = currentTarget.getBoundingClientRect();
      this.position = { top: `${bottom + 4}px`, left: `min(${left}px, 100vw - 256px)` };
    },
    reset() {
      shown.value = COLUMNS;
      widths.value = {};
    },
  },
  template,
};
