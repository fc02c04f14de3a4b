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
