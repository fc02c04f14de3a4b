<script>
// All nodes, on the map and as cards.
import { Icon, Menu, format, isMissing, navigate, state, t, translate, url } from "@/index.js";
import { nodeActions, nodeView } from "@/nodes/status_and_menu.js";
import ClusterMap from "@/map/ClusterMap.vue";
import LoadBars from "@/nodes/LoadBars.vue";
import Slots from "@/nodes/Slots.vue";
import SpeedLine from "@/nodes/SpeedLine.vue";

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
};
</script>

<template>
  <div class="ac-nodes">
    <div class="ac-toolbar">
      <button type="button" class="ac-button" @click="$emit('invite')">
        <Icon name="plus" />{{ t("add_machine.title") }}
      </button>
      <button type="button" class="ac-button" @click="$emit('join')">
        <Icon name="merge" />{{ t("join_dialog.title") }}
      </button>
      <p v-if="nodes.length === 1" class="ac-muted">{{ t("first_steps.node_text") }}</p>
    </div>
    <ClusterMap />
    <div class="ac-node-cards">
      <article
        v-for="node in nodes"
        :key="node.id"
        :class="['ac-card', 'ac-node', node.offline && 'ac-offline']"
        :aria-label="node.name"
      >
        <header>
          <a class="ac-node-id" :href="url('/nodes/' + node.id)">
            <span class="ac-letter-tile" :style="{ background: node.fill }">{{ node.letter }}</span>
            <span>
              <b class="ac-truncate"><bdi>{{ node.name }}</bdi></b>
              <small class="ac-truncate">{{ node.shortAddress }}</small>
            </span>
          </a>
          <span :class="'ac-pill ac-tone-' + node.pill.tone"><Icon :name="node.pill.icon" />{{ node.pill.text }}</span>
        </header>
        <p v-if="node.problem" class="ac-warning">{{ translate(node.problem) }}</p>
        <div class="ac-node-speeds">
          <span class="ac-down" :title="t('kpi.down')"><Icon name="arrow-down" />{{ speed(node.down) }}</span>
          <span class="ac-up" :title="t('kpi.up')"><Icon name="arrow-up" />{{ speed(node.up) }}</span>
          <Slots :node="node" :max-bars="5" />
        </div>
        <small class="ac-muted ac-num">{{ node.lanText }}</small>
        <SpeedLine :id="node.id" :fill="node.fill" />
        <LoadBars :node="node" />
        <footer>
          <span class="ac-tags">
            <span v-for="tag in node.tags" :key="tag" class="ac-tag">
              <Icon name="tag" />
              <bdi class="ac-truncate">{{ tag }}</bdi>
            </span>
            <span v-if="node.limit" class="ac-tag" :title="t('node.limited')">
              <Icon name="gauge" />{{ node.limit }}
            </span>
          </span>
          <a v-if="node.shown_status === 'draining'" class="ac-more-link" :href="url('/nodes/' + node.id)">
            {{ t("node.left", { n: node.left || 0 }) }}<Icon name="chevron-right" />
          </a>
          <small v-else class="ac-muted">{{ node.uptimeText }}</small>
          <Menu :items="nodeActions(node)" :label="t('node.menu', { name: node.name })" @pick="run(node, $event)" />
        </footer>
      </article>
    </div>
  </div>
</template>
