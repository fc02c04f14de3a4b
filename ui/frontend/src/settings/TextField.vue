<script>
import { t } from "@/index.js";
import { defineField } from "@/settings/field.js";
import FieldNote from "@/controls/FieldNote.vue";

export default defineField({
  components: { FieldNote },
  props: { name: String, form: Object, units: Object },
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
    />
    <FieldNote :name="name" :help="t('set.' + name + '.help')" :unit="units[name]" :value="form[name]" />
  </label>
</template>
