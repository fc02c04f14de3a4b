<script>
// A placeholder where there is nothing to show.
import { Icon, url } from "@/index.js";

export default {
  components: { Icon },
  props: { icon: String, heading: String, text: String, action: String, to: String },
  methods: { url },
};
</script>

<template>
  <div class="ac-empty">
    <Icon :name="icon" />
    <b>{{ heading }}</b>
    <p v-if="text">{{ text }}</p>
    <a v-if="action" class="ac-button" :href="url(to)">{{ action }}</a>
  </div>
</template>
