<script>
// The name of a node, with its color.
import { url } from "@/browser/url.js";
import { state } from "@/state.js";
import { nodeColor, nodeName } from "@/nodes/node_chip.js";

export default {
  props: { id: String, link: Boolean },
  setup: () => ({ nodeColor, nodeName, state, url }),
};
</script>

<template>
  <a v-if="link && state.nodes[id]" class="ac-chip-node" :href="url('/nodes/' + id)">
    <i :style="{ background: nodeColor(id) }"></i>
    <bdi>{{ nodeName(id) }}</bdi>
  </a>
  <span v-else class="ac-chip-node">
    <i :style="{ background: nodeColor(id) }"></i>
    <bdi>{{ nodeName(id) }}</bdi>
  </span>
</template>
