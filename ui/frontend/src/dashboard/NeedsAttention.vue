<script>
// The downloads that can't go on without the user, or have lost their files: how many, why, and one action for all.
import { Icon, state, t, url } from "@/index.js";

// The kinds of trouble that a retry doesn't help. The user has to decide about each of these downloads.
const NEED_DECISION = new Set(["held", "choice", "login"]);

export default {
  components: { Icon },
  emits: ["retry"],
  computed: {
    count: () => state.summary.needs_attention,
    kinds: () => Object.entries(state.summary.attention_by_kind),
    reasons: ({ kinds }) => kinds.map(([kind, n]) => t(`attention.kind.${kind}`, { n })).join(" · "),
    canRetry: ({ kinds }) => kinds.some(([kind]) => !NEED_DECISION.has(kind)),
  },
  methods: { t, url },
};
</script>

<template>
  <section v-if="count" class="ac-card ac-attention ac-tone-warn" :aria-label="t('header.attention', { n: count })">
    <a :href="url('/downloads?show=attention')">
      <span class="ac-icon-tile"><Icon name="triangle-alert" /></span>
      <span>
        <b>{{ t("header.attention", { n: count }) }}</b>
        <small>{{ reasons }}</small>
      </span>
      <Icon name="chevron-right" />
    </a>
    <button v-if="canRetry" type="button" class="ac-button" @click="$emit('retry')">
      <Icon name="rotate-ccw" />{{ t("attention.retry", { n: count }) }}
    </button>
  </section>
</template>
