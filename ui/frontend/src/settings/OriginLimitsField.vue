<script>
import { Icon, t } from "@/index.js";
import { defineField } from "@/settings/field.js";
import FieldNote from "@/controls/FieldNote.vue";

export default defineField({
  components: { FieldNote, Icon },
  props: { form: Object },
  methods: {
    t,
    addLimit() {
      this.form.origin_limits.push(["", ""]);
      this.$nextTick(() => [...this.$el.querySelectorAll(".ac-origin input")].at(-2)?.focus());
    },
  },
});
</script>

<template>
  <div class="ac-field ac-wide-field">
    <span>{{ t("set.origin_limits") }}</span>
    <div v-for="(pair, i) in form.origin_limits" :key="i" class="ac-origin">
      <input
        class="ac-input"
        name="origin_limits"
        v-model="pair[0]"
        placeholder="mirror.example.org"
        :aria-label="t('set.server')"
        spellcheck="false"
      />
      <input
        class="ac-input"
        v-model="pair[1]"
        placeholder="4"
        inputmode="numeric"
        :aria-label="t('set.server_limit')"
      />
      <button
        type="button"
        class="ac-icon-button"
        :aria-label="t('set.server_remove', { server: pair[0] })"
        @click="form.origin_limits.splice(i, 1)"
      >
        <Icon name="x" />
      </button>
    </div>
    <button type="button" class="ac-button" @click="addLimit"><Icon name="plus" />{{ t("set.server_add") }}</button>
    <FieldNote name="origin_limits" :help="t('set.origin_limits.help')" />
  </div>
</template>
