<script>
import { format, t } from "@/index.js";
import { isRunning, timeText } from "@/task_list/cells.js";

// The cells with progress, speed and time left. They change all the time, so they are their own component, which Vue
// can redraw without the rest of the row.
export default {
  props: { task: Object, tone: String, minute: Number, showsAge: Boolean },
  computed: {
    running: ({ task }) => isRunning(task),
    connections: ({ task }) => (task.connections ? t("tasks.connections", { n: task.connections }) : null),
  },
  methods: { timeText, speed: format.speed, percent: format.percent },
};
</script>

<template>
  <span role="cell" class="ac-td-progress">
    <span :class="'ac-bar ac-tone-' + tone"><i :style="{ width: task.percent + '%' }"></i></span>
    <span class="ac-num">
      {{ running || task.verifying || task.done || task.percent ? percent(task.percent) : "—" }}
    </span>
  </span>
  <span role="cell" class="ac-td-speed ac-right">
    <b v-if="running" class="ac-num" :title="connections">{{ speed(task.speed) }}</b>
  </span>
  <span role="cell" :class="['ac-td-eta', 'ac-right', 'ac-num', !running && 'ac-muted']">
    {{ timeText(task, minute, showsAge) }}
  </span>
</template>
