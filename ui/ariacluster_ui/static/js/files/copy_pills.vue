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
      {{ copy.state === 'running' ? '' : copy.label }} {{ copy.progress }}
    </span>
  </span>
  <span v-if="pills.rest.length" class="ac-pill" :title="pills.rest.map(title).join('\n')">
    {{ '+' + pills.rest.length }}
  </span>
</template>
