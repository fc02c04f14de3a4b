<script>
// Shows how much of a download each node has fetched, if other nodes help it as relays with their internet connections.
import { NodeChip, format, nodeColor, t } from "@/index.js";

export default {
  components: { NodeChip },
  props: { nodes: Array },
  computed: {
    rows() {
      const total = this.nodes.reduce((sum, node) => sum + node.downloaded, 0) || 1;
      return this.nodes.map((node) => ({ ...node, share: (100 * node.downloaded) / total }));
    },
  },
  methods: { t, nodeColor, size: format.size, speed: format.speed, percent: format.wholePercent },
};
</script>

<template>
  <h2>{{ t("task.shares") }} <small>{{ t("task.shares_text", { node: nodes[0].name }) }}</small></h2>
  <ul class="ac-shares" :aria-label="t('task.shares')">
    <li v-for="node in rows" :key="node.id">
      <span class="ac-share-node">
        <NodeChip :id="node.id" link />
        <small class="ac-muted ac-truncate">{{ t("task.uplink", { name: node.uplink }) }}</small>
      </span>
      <span class="ac-bar"><i :style="{ width: node.share + '%', background: nodeColor(node.id) }"></i></span>
      <b class="ac-num">{{ percent(node.share) }}</b>
      <span class="ac-num ac-muted">{{ size(node.downloaded) }}</span>
      <span class="ac-num ac-muted">{{ node.speed ? speed(node.speed) : "—" }}</span>
    </li>
  </ul>
</template>
