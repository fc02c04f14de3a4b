<script>
// The lines below a form's field: its error, how its value is understood, and its help.
// Put it into the element that contains the field. The form provides its `submission` (see requests.js).
import { url } from "@/index.js";

const READING_DELAY_MS = 300;

export default {
  inject: ["submission"],
  props: {
    name: String,
    help: String,
    unit: String, // the kind of value, such as "speed", if it has a unit
    value: String, // the text of such a value
  },
  data: () => ({ reading: "" }),
  computed: {
    error: ({ submission, name }) => (submission.error?.field === name ? submission.error : null),
  },
  watch: {
    error: "markField",
    value() {
      this.reading = "";
      clearTimeout(this.timer);
      if (this.unit && this.value?.trim()) this.timer = setTimeout(this.loadReading, READING_DELAY_MS);
    },
  },
  mounted() {
    this.submission.fields.add(this.name);
    this.container = this.$el.parentElement;
    this.container.addEventListener("input", () => this.error && (this.submission.error = null));
  },
  unmounted() {
    this.submission.fields.delete(this.name);
    clearTimeout(this.timer);
  },
  methods: {
    async markField(error) {
      await this.$nextTick(); // The form may first have to show the field.
      const field = this.container.querySelector("input, select, textarea");
      field?.setAttribute("aria-invalid", !!error);
      if (!error) return;
      this.container.closest("details")?.setAttribute("open", "");
      this.container.scrollIntoView({ block: "center" });
      field?.focus({ preventScroll: true });
    },
    async loadReading() {
      const { unit, value: text } = this;
      const response = await fetch(url(`/ui/reading?${new URLSearchParams({ unit, text })}`)).catch(() => null);
      const reading = response?.ok ? await response.text() : "";
      if (text === this.value) this.reading = reading;
    },
  },
};
</script>

<template>
  <small v-if="error" class="ac-field-error" role="alert">{{ error.text }}</small>
  <small v-else-if="reading" class="ac-reading" role="status">{{ reading }}</small>
  <small v-else-if="help">{{ help }}</small>
</template>
