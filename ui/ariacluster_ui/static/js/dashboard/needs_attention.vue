<template>
  <section v-if="count" class="ac-card ac-attention ac-tone-warn" :aria-label="t('header.attention', { n: count })">
    <a :href="url('/downloads?show=attention')">
      <span class="ac-icon-tile"><Icon name="triangle-alert" /></span>
      <span>
        <b>{{ t('header.attention', { n: count }) }}</b>
        <small>{{ reasons }}</small>
      </span>
      <Icon name="chevron-right" />
    </a>
    <button v-if="canRetry" type="button" class="ac-button" @click="$emit('retry')">
      <Icon name="rotate-ccw" />{{ t('attention.retry', { n: count }) }}
    </button>
  </section>
</template>
