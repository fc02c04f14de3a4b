<script>
import { t } from "@/index.js";
import { defineField } from "@/settings/field.js";

export default defineField({
  props: { form: Object, strategies: Array },
  methods: { t },
});
</script>

<template>
  <div class="ac-choices ac-wide-field" role="radiogroup" :aria-label="t('set.strategy')">
    <label
      v-for="strategy in strategies"
      :key="strategy"
      :class="['ac-choice', form.strategy === strategy && 'ac-selected']"
    >
      <input type="radio" name="strategy" :value="strategy" v-model="form.strategy" />
      <span>
        <b>{{ t("strategy." + strategy) }}</b>
        <small>{{ t("strategy." + strategy + ".text") }}</small>
      </span>
    </label>
  </div>
</template>
