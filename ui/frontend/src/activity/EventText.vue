<script>
import { format, t, translate } from "@/index.js";

// The sentence of a line, with its subject in bold.
export default {
  props: { line: Object },
  computed: { parts: ({ line }) => format.splitAround(translate(line.text), line.name) },
  methods: { t },
};
</script>

<template>
  <p>
    <template v-for="(part, i) in parts">
      <b v-if="i === 1 && part"><bdi>{{ part }}</bdi></b>
      <template v-else>{{ part }}</template> </template
    >{{ " " }}<span v-if="line.times > 1" class="ac-tag">{{ t("activity.times", { n: line.times }) }}</span>
  </p>
</template>
