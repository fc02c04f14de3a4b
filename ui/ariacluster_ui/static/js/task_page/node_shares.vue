<template>
  <h2>{{ t('task.shares') }} <small>{{ t('task.shares_text', { node: nodes[0].name }) }}</small></h2>
  <ul class="ac-shares" :aria-label="t('task.shares')">
    <li v-for="node in rows" :key="node.id">
      <span class="ac-share-node">
        <NodeChip :id="node.id" link />
        <small class="ac-muted ac-truncate">{{ t('task.uplink', { name: node.uplink }) }}</small>
      </span>
      <span class="ac-bar"><i :style="{ width: node.share + '%', background: nodeColor(node.id) }"></i></span>
      <b class="ac-num">{{ percent(node.share) }}</b>
      <span class="ac-num ac-muted">{{ size(node.downloaded) }}</span>
      <span class="ac-num ac-muted">{{ node.speed ? speed(node.speed) : '—' }}</span>
    </li>
  </ul>
</template>
