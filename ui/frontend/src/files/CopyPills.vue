<script>
import { Icon, nodeName } from "@/index.js";
import { COPY_STATES, describe } from "@/files/copies.js";

const MAX_PILLS = 3;

// The copies in a row of the list, as one pill per node.
// If a node's damaged copy is being repaired, it shows the repair.
export default {
  components: { Icon },
  props: { copies: Array },
  computed: {
    pills() {
      const all = [...new Map(this.copies.map((copy) => [copy.node, describe(copy)])).values()];
      const rank = (copy) => Object.keys(COPY_STATES).indexOf(copy.state);
      if (all.length <= MAX_PILLS) return { shown: all, rest: [] };
      all.sort((a, b) => rank(a) - rank(b));
      return { shown: all.slice(0, MAX_PILLS - 1), rest: all.slice(MAX_PILLS - 1) };
    },
  },
  methods: {
    nodeName,
    title: (copy) => [`${nodeName(copy.node)}: ${copy.label}`, copy.reason, copy.path].filter(Boolean).join("\n"),
  },
};
</script>

<template>
  <span
    v-for="copy in pills.shown"
    :key="copy.node"
    :class="'ac-pill ac-copy-pill ac-tone-' + copy.tone"
    :title="title(copy)"
  >
    <Icon :name="copy.icon" />
    <bdi class="ac-truncate">{{ nodeName(copy.node) }}</bdi>
    <span v-if="copy.state !== 'stored'" class="ac-num">
      {{ copy.state === "running" ? "" : copy.label }} {{ copy.progress }}
    </span>
  </span>
  <span v-if="pills.rest.length" class="ac-pill" :title="pills.rest.map(title).join('\n')">
    {{ "+" + pills.rest.length }}
  </span>
</template>
