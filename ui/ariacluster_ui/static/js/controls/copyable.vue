<template>
  <span class="ac-copyable">
    <code class="ac-mono">{{ text }}</code>
    <button type="button" class="ac-icon-button" :title="label" :aria-label="label" @click="copyAndConfirm(text)">
      <Icon name="copy" />
    </button>
  </span>
</template>
