<script>
import { t } from "@/index.js";
import { defineField } from "@/settings/field.js";

export default defineField({
  props: { name: String, form: Object },
  methods: { t },
});
</script>

<template>
  <label class="ac-check ac-wide-field">
    <input type="checkbox" :name="name" v-model="form[name]" />
    <span>{{ t("set." + name) }}<small class="ac-muted">{{ t("set." + name + ".help") }}</small></span>
  </label>
</template>
