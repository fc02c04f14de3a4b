// Shows how much of a download each node has fetched, if other nodes help it as relays with their internet connections.
import { NodeChip, format, nodeColor, t } from "ariacluster";
import template from "ariacluster/task_page/node_shares.vue";

export const NodeShares = {
  components: { NodeChip },
  props: { nodes: Array },
  computed: {
    rows() {
      const total = this.nodes.reduce((sum, node) => sum + node.downloaded, 0) || 1;
      return this.nodes.map((node) => ({ ...node, share: (100 * node.downloaded) / total }));
    },
  },
  methods: { t, nodeColor, size: format.size, speed: format.speed, percent: format.wholePercent },
  template,
};
