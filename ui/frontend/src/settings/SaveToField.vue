<script>
import { t } from "@/index.js";
import { defineField } from "@/settings/field.js";
import SaveTo from "@/controls/SaveTo.vue";
import FieldNote from "@/controls/FieldNote.vue";

export default defineField({
  components: { FieldNote, SaveTo },
  props: { form: Object },
  methods: { t },
});
</script>

<template>
  <label class="ac-field">
    <span>{{ t("set.deliver_to") }}</span>
    <SaveTo v-model="form.deliver_to" />
    <FieldNote name="deliver_to" :help="t('set.deliver_to.help')" />
  </label>
</template>
