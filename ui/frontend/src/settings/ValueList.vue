<script>
import { Icon, t } from "@/index.js";
import { copyAndConfirm } from "@/controls/copyable.js";

// A list of labeled values. Each row has a `label` and maybe a `help`, and one of these: a `value` to copy, a `text` to
// read, or `token` for a button that creates a token.
export default {
  components: { Icon },
  props: { rows: Array },
  emits: ["token"],
  methods: { t, copyAndConfirm },
};
</script>

<template>
  <dl class="ac-values">
    <div v-for="(row, i) in rows" :key="i">
      <dt>{{ row.label }}</dt>
      <dd>
        <span>
          <code v-if="row.value" class="ac-mono">{{ row.value }}</code>
          <button v-else-if="row.token" type="button" class="ac-button" @click="$emit('token')">
            <Icon name="plus" />{{ t("token_list.create") }}
          </button>
          <template v-else>{{ row.text }}</template>
          <small v-if="row.help" class="ac-muted">{{ row.help }}</small>
        </span>
        <button
          v-if="row.value"
          type="button"
          class="ac-icon-button"
          :title="t('connect.copy', { name: row.label })"
          :aria-label="t('connect.copy', { name: row.label })"
          @click="copyAndConfirm(row.value)"
        >
          <Icon name="copy" />
        </button>
      </dd>
    </div>
  </dl>
</template>
