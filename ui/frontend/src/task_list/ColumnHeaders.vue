<script>
// The headers of the list, which sort it and resize its columns.
import { Icon, t } from "@/index.js";
import { COLUMNS, widths } from "@/task_list/view_menu.js";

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

export default {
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
};
</script>

<template>
  <span
    v-for="column in columns"
    :key="column.id"
    role="columnheader"
    :class="['ac-td-' + column.id, column.numeric && 'ac-right']"
    :aria-sort="column.order"
  >
    <i
      v-if="column.id !== 'name'"
      class="ac-resize"
      role="separator"
      tabindex="0"
      aria-orientation="vertical"
      :aria-label="t('tasks.column_width', { name: column.label })"
      :aria-valuenow="column.width || 0"
      :aria-valuemax="MAX_WIDTH"
      @pointerdown.prevent="startDrag"
      @pointermove="drag(column.id, $event)"
      @keydown.left="step(column.id, $event, -1)"
      @keydown.right="step(column.id, $event, 1)"
    ></i>
    <template v-if="column.key === 'eta'">{{ column.label }}</template>
    <button v-else type="button" @click="$emit('sort', column.key)">
      {{ column.label }}<Icon v-if="column.order" :name="column.order === 'ascending' ? 'arrow-up' : 'arrow-down'" />
    </button>
  </span>
</template>
