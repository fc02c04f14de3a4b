<script>
// A small chart of a node's recent speed.
import { sparkline, state } from "@/index.js";

const SPEED_POINTS = 150;

export default {
  props: { id: String, fill: String },
  computed: {
    path() {
      const speeds = state.speedHistory.nodes[this.id] || [];
      return sparkline(speeds.slice(-SPEED_POINTS), 240, 34, { top: 3, minPoints: 30 });
    },
  },
};
</script>

<template>
  <svg
    class="ac-sparkline"
    viewBox="0 0 240 34"
    preserveAspectRatio="none"
    aria-hidden="true"
    :style="{ '--tone': fill }"
  >
    <path :d="path.line" />
    <path class="ac-area" :d="path.area" />
  </svg>
</template>
