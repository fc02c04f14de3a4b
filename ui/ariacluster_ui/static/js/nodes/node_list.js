// All nodes, on the map and as cards.
import { Icon, Menu, format, isMissing, navigate, state, t, translate, url } from "ariacluster";
import ClusterMap from "ariacluster/map/cluster_map.js";
import { LoadBars, Slots, SpeedLine, nodeActions, nodeView } from "ariacluster/nodes/status_and_menu.js";
import template from "ariacluster/nodes/node_list.vue";

export default {
  components: { ClusterMap, Icon, LoadBars, Menu, Slots, SpeedLine },
  emits: ["action", "invite", "join"],
  computed: {
    // Missing nodes come first, so that nobody has to look for them in a large cluster.
    nodes: () =>
      Object.keys(state.nodes)
        .map(nodeView)
        .sort((a, b) => isMissing(b) - isMissing(a) || a.name.localeCompare(b.name)),
  },
  methods: {
    t,
    translate,
    url,
    nodeActions,
    speed: format.speed,
    run(node, action) {
      if (action === "open") navigate(`/nodes/${node.id}`);
      else this.$emit("action", { action, id: node.id });
    },
  },
  template,
};
