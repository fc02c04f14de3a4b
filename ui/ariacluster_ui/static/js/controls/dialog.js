// A modal dialog with form fields. The browser keeps the focus inside, and Escape cancels.
// On a phone it slides in from below.
// The `*_field` functions of ariacluster_ui/form_dialog.py describe the fields.
// A field with `needs` is shown only while the field of that name has a value.
import { Icon, copyText, t } from "ariacluster";
import { FileChoice } from "ariacluster/controls/file_picker.js";
import { GroupChanges } from "ariacluster/controls/group_changes.js";
import { SaveTo } from "ariacluster/controls/save_to.js";
import template from "ariacluster/controls/dialog.vue";

export default {
  components: { FileChoice, GroupChanges, Icon, SaveTo },
  props: {
    heading: String,
    text: String,
    warnings: Array,
    fields: Array,
    action: String,
    cancelLabel: String,
    danger: Boolean,
    careful: Boolean,
    progress: String, // shown while the dialog is `busy` or `waiting`
    waiting: Boolean,
    error: String,
    errorField: String,
    busy: Boolean,
  },
  emits: ["confirm", "cancel"],
  data() {
    return {
      copied: "", // the text that was copied last
      values: Object.fromEntries((this.fields || []).map((field) => [field.name, field.value ?? ""])),
    };
  },
  computed: {
    shownFields: ({ fields, values }) => fields.filter((field) => !field.needs || values[field.needs]),
    paragraphs() {
      return this.text ? this.text.split("\n") : [];
    },
  },
  mounted() {
    this.previousFocus = document.activeElement;
    this.$refs.dialog.showModal();
    const first = this.$refs.dialog.querySelector(
      "input:not([type=radio], [type=checkbox]), select, input:checked, .ac-copy-field button",
    );
    // Such a dialog starts on Cancel, so that a careless Enter deletes and confirms nothing.
    const button = this.danger || this.careful ? this.$refs.cancel : this.$refs.confirm;
    (first || button).focus();
    first?.select?.();
  },
  unmounted() {
    this.previousFocus?.focus?.();
  },
  methods: {
    t,
    confirm(pressed = {}) {
      if (!this.busy) this.$emit("confirm", { ...this.values, ...pressed });
    },
    async copy(text) {
      this.copied = (await copyText(text)) ? text : "";
    },
    copyLabel(field) {
      return this.copied === field.value ? t("task.copied") : field.label;
    },
    cancel() {
      this.$emit("cancel");
    },
    cancelIfOutside(event) {
      if (event.target === this.$refs.dialog) this.cancel();
    },
  },
  template,
};
