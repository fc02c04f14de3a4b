<script>
import { Icon, format, t } from "@/index.js";

// The browsers or the programs that have access.
export default {
  components: { Icon },
  props: { tokens: Array, label: String },
  emits: ["revoke"],
  methods: { t, dateTime: format.dateTime },
};
</script>

<template>
  <ul v-if="tokens.length" class="ac-entries" :aria-label="label">
    <li v-for="token in tokens" :key="token.name">
      <span>
        <b><bdi>{{ token.name }}</bdi></b>
        <small class="ac-muted">{{ dateTime(token.created) }}</small>
      </span>
      <span v-if="token.is_current" class="ac-pill ac-tone-ok">{{ t("browsers.current") }}</span>
      <span
        v-if="token.kind !== 'login'"
        :class="['ac-pill', token.scope === 'admin' ? 'ac-tone-warn' : 'ac-tone-accent']"
      >
        {{ t("token_list.scope." + token.scope) }}
      </span>
      <button
        type="button"
        class="ac-icon-button"
        :title="t('token_list.revoke_name', { name: token.name })"
        :aria-label="t('token_list.revoke_name', { name: token.name })"
        @click="$emit('revoke', token)"
      >
        <Icon name="trash-2" />
      </button>
    </li>
  </ul>
</template>
