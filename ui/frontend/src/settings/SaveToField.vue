<script>
import { t } from "@/index.js";
import { defineField } from "@/settings/field.js";
import SaveTo from "@/controls/SaveTo.vue";

export default defineField({
  components: { SaveTo },
  props: { form: Object },
  methods: { t },
});
</script>

<template>
  <label class="ac-field">
    <span>{{ t("set.deliver_to") }}</span>
    <SaveTo v-model="form.deliver_to" />
    <small>{{ t("set.deliver_to.help") }}</small>
  </label>
</template>
