<script>
// The error of a form's action, unless one of its fields shows it. The form provides its `submission` (see requests.js).
import { Icon } from "@/index.js";

export default {
  components: { Icon },
  inject: ["submission"],
  computed: {
    error: ({ submission: { error, fields } }) => (fields.has(error?.field) ? null : error),
  },
};
</script>

<template>
  <p v-if="error" class="ac-form-error" role="alert">
    <Icon name="circle-alert" />
    <span>{{ error.text }}</span>
  </p>
</template>
