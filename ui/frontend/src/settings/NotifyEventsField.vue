<script>
import { Icon, t } from "@/index.js";
import { defineField } from "@/settings/field.js";

const EVENTS = ["task_completed", "task_failed", "node_lost", "node_problem", "login_refused"];

export default defineField({
  components: { Icon },
  props: { form: Object, values: Object, changes: Object },
  emits: ["test"],
  setup: () => ({ events: EVENTS }),
  computed: {
    notifyOn: {
      get() {
        return this.form.notify_on.split(",").filter(Boolean);
      },
      set(kinds) {
        this.form.notify_on = kinds.join();
      },
    },
  },
  methods: { t, label: (kind) => t(`set.notify_on.${kind}`) },
});
</script>

<template>
  <template v-if="values.notify">
    <fieldset class="ac-choices ac-wide-field">
      <legend>{{ t("set.notify_on") }}</legend>
      <label v-for="kind in events" :key="kind" class="ac-check">
        <input type="checkbox" :value="kind" v-model="notifyOn" :disabled="form.notify_on === kind" />{{ label(kind) }}
      </label>
    </fieldset>
    <p>
      <button type="button" class="ac-button" :disabled="'notify' in changes" @click="$emit('test')">
        <Icon name="bell" />{{ t("notify.test") }}
      </button>
    </p>
  </template>
</template>
