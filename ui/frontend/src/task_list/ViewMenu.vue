<script>
// The menu that groups the list, and chooses its columns and the height of its rows.
// This browser remembers the choices.
import { Icon, t } from "@/index.js";
import { COLUMNS, detailed, shown, widths } from "@/task_list/view_menu.js";
const GROUPS = ["node", "tag"]; // sort orders with a heading above each group

export default {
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
};
</script>

<template>
  <button
    type="button"
    class="ac-icon-select"
    popovertarget="ac-view-menu"
    :aria-label="t('tasks.view')"
    :title="t('tasks.view')"
    @click="place"
  >
    <Icon name="sliders-horizontal" />
  </button>
  <div id="ac-view-menu" popover class="ac-menu-list ac-view-menu" :style="position">
    <label class="ac-field">
      <span>{{ t("tasks.group") }}</span>
      <select :value="groups.includes(sort) ? sort : ''" @change="$emit('sort', $event.target.value)">
        <option value="">{{ t("tasks.group.none") }}</option>
        <option v-for="group in groups" :key="group" :value="group">{{ t("tasks.sort." + group) }}</option>
      </select>
    </label>
    <label class="ac-check"><input type="checkbox" v-model="detailed" />{{ t("tasks.density") }}</label>
    <fieldset class="ac-choices">
      <legend>{{ t("tasks.columns") }}</legend>
      <label v-for="column in columns" :key="column" class="ac-check">
        <input type="checkbox" :value="column" v-model="shown" />{{ t("tasks.col." + column) }}
      </label>
    </fieldset>
    <button type="button" class="ac-button" @click="reset">{{ t("tasks.columns_reset") }}</button>
  </div>
</template>
