<script>
// A command or an address, with a button that copies it.
import { Icon, t } from "@/index.js";
import { copyAndConfirm } from "@/controls/copyable.js";

export default {
  components: { Icon },
  props: { text: String },
  computed: { label: ({ text }) => t("connect.copy", { name: text }) },
  methods: { copyAndConfirm },
};
</script>

<template>
  <span class="ac-copyable">
    <code class="ac-mono">{{ text }}</code>
    <button type="button" class="ac-icon-button" :title="label" :aria-label="label" @click="copyAndConfirm(text)">
      <Icon name="copy" />
    </button>
  </span>
</template>
