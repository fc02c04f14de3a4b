<script>
import { t } from "@/index.js";
import { defineField } from "@/settings/field.js";

export default defineField({
  props: { name: String, form: Object, errorField: String },
  methods: { t },
});
</script>

<template>
  <label :class="['ac-field', name === 'notify' && 'ac-wide-field']">
    <span>{{ t("set." + name) }}</span>
    <input
      type="text"
      :name="name"
      v-model="form[name]"
      :placeholder="t('set.' + name + '.none')"
      autocomplete="off"
      spellcheck="false"
      :aria-invalid="errorField === name ? 'true' : null"
    />
    <small>{{ t("set." + name + ".help") }}</small>
  </label>
</template>
