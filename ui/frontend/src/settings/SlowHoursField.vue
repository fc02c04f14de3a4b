<script>
import { slowModeText } from "@/settings/weekly_hours.js";
import { defineField } from "@/settings/field.js";
import WeeklyHours from "@/settings/WeeklyHours.vue";

export default defineField({
  components: { WeeklyHours },
  props: { form: Object, values: Object, slowModeUntil: Number },
  methods: {
    slowModeText,
    // Set the hours of slow mode. If no time zone is set, use the browser's: the user means that one, but nodes in
    // containers often have UTC.
    setHours(text) {
      this.form.slow_hours = text;
      this.form.time_zone ||= Intl.DateTimeFormat().resolvedOptions().timeZone;
    },
  },
});
</script>

<template>
  <WeeklyHours :model-value="form.slow_hours" @update:model-value="setHours" />
  <p v-if="values.slow_mode !== 'auto'" class="ac-warning ac-wide-field">
    {{ slowModeText({ mode: values.slow_mode, until: slowModeUntil }) }}
  </p>
</template>
