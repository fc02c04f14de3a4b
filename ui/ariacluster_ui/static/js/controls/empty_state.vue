<template>
  <div class="ac-empty">
    <Icon :name="icon" />
    <b>{{ heading }}</b>
    <p v-if="text">{{ text }}</p>
    <a v-if="action" class="ac-button" :href="url(to)">{{ action }}</a>
  </div>
</template>
