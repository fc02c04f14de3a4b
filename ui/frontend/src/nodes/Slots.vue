<script>
// How many of a node's download slots are in use.
import { t } from "@/index.js";

export default {
  props: { node: Object, maxBars: { type: Number, default: 16 } },
  setup: () => ({ t }),
};
</script>

<template>
  <span
    class="ac-slots"
    role="img"
    :aria-label="t('kpi.slots_used', { used: node.used, n: node.slots })"
    :title="t('kpi.slots_used', { used: node.used, n: node.slots }) + '. ' + t('kpi.slots_help')"
  >
    <template v-if="node.slots <= maxBars">
      <i
        v-for="slot in node.slots"
        :key="slot"
        :class="slot <= node.used && 'ac-used'"
        :style="{ '--node': node.fill }"
      ></i>
    </template>
    <span class="ac-num">{{ node.used }}/{{ node.slots }}</span>
  </span>
</template>
