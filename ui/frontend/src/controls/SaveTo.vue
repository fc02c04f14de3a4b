<script>
// The drop-down list that chooses where finished files go.
// Its value is a `deliver_to`: a node, a tag of nodes, "all", or empty.
import { state, t } from "@/index.js";
import { targetName } from "@/controls/save_to.js";

export default {
  props: {
    modelValue: String,
    emptyLabel: String, // the label of the empty choice, which says where the files go by default
    nodesOnly: Boolean, // whether to leave out the targets that stand for several nodes
  },
  emits: ["update:modelValue"],
  computed: {
    targets({ modelValue, emptyLabel, nodesOnly }) {
      const known = Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name));
      const nodes = known.filter((node) => !node.drained_at_start);
      const hasNamesake = (node) => known.some((other) => other !== node && other.name === node.name);
      const targets = nodes.map((node) => (hasNamesake(node) ? node.id : node.name));
      if (!nodesOnly && nodes.length > 1)
        targets.push("all", ...new Set(nodes.flatMap((node) => node.tags).filter((tag) => tag.includes("="))));
      const offered = targets.filter((target) => targetName(target) !== emptyLabel);
      if (!modelValue || offered.includes(modelValue)) return offered;
      // Always offer the current value, although it may be a node's id instead of its name, or a node that is gone.
      return [modelValue, ...offered.filter((target) => targetName(target) !== targetName(modelValue))];
    },
  },
  methods: { t, targetName },
};
</script>

<template>
  <select name="deliver_to" :value="modelValue || ''" @change="$emit('update:modelValue', $event.target.value)">
    <option value="">{{ emptyLabel || t("save_to.downloader") }}</option>
    <option v-for="target in targets" :key="target" :value="target">{{ targetName(target) }}</option>
  </select>
</template>
