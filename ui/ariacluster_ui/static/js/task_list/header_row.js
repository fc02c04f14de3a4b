// The headers of the list, which sort it and resize its columns.
import { Icon, t } from "ariacluster";
import { COLUMNS, widths } from "ariacluster/task_list/view_menu.js";
import template from "ariacluster/task_list/header_row.vue";

const NUMBERS = ["speed", "eta", "size"];
const MIN_WIDTH = 48;
const MAX_WIDTH = 400;
const KEY_STEP = 16;

// Set a column's width after its handle has `moved` by some pixels. The handle is at the start of its column, so moving
// it to the left makes the column wider.
function resize(column, width, moved) {
  const wanted = width + (document.dir === "rtl" ? moved : -moved);
  widths.value[column] = Math.round(Math.min(MAX_WIDTH, Math.max(MIN_WIDTH, wanted)));
}

export const ColumnHeaders = {
  components: { Icon },
  // With `finished`, the column for the time left shows the time of the last change instead.
  props: { sort: String, finished: Boolean },
  emits: ["sort"],
  setup: () => ({ MAX_WIDTH }),
  computed: {
    columns() {
      return ["name", ...COLUMNS].map((id) => {
        const key = id === "eta" && this.finished ? "updated" : id;
        const order = { [key]: "ascending", [`-${key}`]: "descending" }[this.sort];
        return { id, key, order, label: t(`tasks.col.${key}`), numeric: NUMBERS.includes(id), width: widths.value[id] };
      });
    },
  },
  methods: {
    t,
    startDrag({ target, pointerId, clientX }) {
      target.setPointerCapture(pointerId);
      this.dragStart = { x: clientX, width: target.parentElement.offsetWidth };
    },
    drag(column, { target, pointerId, clientX }) {
      if (target.hasPointerCapture(pointerId)) resize(column, this.dragStart.width, clientX - this.dragStart.x);
    },
    step: (column, { target }, steps) => resize(column, target.parentElement.offsetWidth, steps * KEY_STEP),
  },
  template,
};
