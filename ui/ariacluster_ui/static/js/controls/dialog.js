// A modal dialog. The browser keeps the focus inside; Escape cancels. On a phone it slides in from below.
// Fields: {name, type, label, value, help, options, placeholder}; types: text, password, radio, select, files, checkbox, link, copy,
// changes, button, save_to. A field with `needs` is shown only while the field of that name has a value.
import { Icon, copyText, t } from "ariacluster";
import { FileChoice } from "ariacluster/controls/file_picker.js";
import { GroupChanges } from "ariacluster/controls/group_changes.js";
import { SaveTo } from "ariacluster/controls/save_to.js";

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
    (first || (this.danger ? this.$refs.cancel : this.$refs.confirm)).focus(); // a careless Enter must not delete anything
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
    cancel() {
      this.$emit("cancel");
    },
    cancelIfOutside(event) {
      if (event.target === this.$refs.dialog) this.cancel();
    },
  },
  template: `
<dialog ref="dialog" class="ac-dialog" :aria-label="heading" @cancel.prevent="cancel" @pointerdown="cancelIfOutside">
  <form method="dialog" @submit.prevent="confirm()">
    <header><h2>{{ heading }}</h2><button type="button" class="ac-icon-button" :aria-label="t('close')" @click="cancel"><Icon name="x"/></button></header>
    <div class="ac-dialog-body" :class="fields.length > 4 && 'ac-two-columns'">
      <p v-for="paragraph in paragraphs">{{ paragraph }}</p>
      <p v-for="warning in warnings" :key="warning" class="ac-warning">{{ warning }}</p>
      <template v-for="f in shownFields" :key="f.name">
        <fieldset v-if="f.type === 'radio'" class="ac-choices"><legend>{{ f.label }}</legend>
          <label v-for="o in f.options" :key="o.value" :class="['ac-choice', values[f.name] === o.value && 'ac-selected']">
            <input type="radio" :name="f.name" :value="o.value" v-model="values[f.name]"><span><b>{{ o.label }}</b><small v-if="o.help">{{ o.help }}</small></span></label>
        </fieldset>
        <div v-else-if="f.type === 'link'" class="ac-link-field"><img v-if="f.image" :src="f.image" :alt="t('task.share.qr')">
          <a class="ac-mono" :href="f.value" target="_blank" rel="noopener">{{ f.value }}</a>
          <button type="button" class="ac-button" @click="copy(f.value)"><Icon :name="copied ? 'check' : 'copy'"/>{{ t(copied ? 'task.copied' : 'task.do.copy_link') }}</button></div>
        <div v-else-if="f.type === 'copy'" class="ac-copy-field"><p v-if="f.help" class="ac-muted">{{ f.help }}</p><code class="ac-code">{{ f.value }}</code>
          <button type="button" class="ac-button" @click="copy(f.value)"><Icon :name="copied === f.value ? 'check' : 'copy'"/>{{ copied === f.value ? t('task.copied') : f.label }}</button></div>
        <label v-else-if="f.type === 'checkbox'" class="ac-check"><input type="checkbox" v-model="values[f.name]"><span>{{ f.label }}</span></label>
        <div v-else-if="f.type === 'button'" class="ac-button-field"><small class="ac-muted">{{ f.help }}</small><button type="button" class="ac-button" :disabled="busy" @click="confirm({[f.name]: true})">{{ f.label }}</button></div>
        <GroupChanges v-else-if="f.type === 'changes'" :rows="f.rows"/>
        <FileChoice v-else-if="f.type === 'files'" :files="f.files" v-model="values[f.name]"/>
        <label v-else-if="f.type === 'select'" class="ac-field"><span>{{ f.label }}</span>
          <select :name="f.name" v-model="values[f.name]"><option v-for="[value, label] in f.options" :key="value" :value="value">{{ label }}</option></select><small v-if="f.help">{{ f.help }}</small></label>
        <label v-else-if="f.type === 'save_to'" class="ac-field"><span>{{ t('save_to.label') }}</span><SaveTo v-model="values[f.name]" :empty-label="f.empty" :nodes-only="f.nodes_only"/></label>
        <label v-else class="ac-field"><span>{{ f.label }}</span>
          <input :type="f.type" :name="f.name" v-model="values[f.name]" :placeholder="f.placeholder" :aria-invalid="errorField === f.name ? 'true' : null" autocomplete="off" spellcheck="false">
          <small v-if="f.help">{{ f.help }}</small></label>
      </template>
      <p v-if="error" class="ac-form-error" role="alert"><Icon name="circle-alert"/>{{ error }}</p>
    </div>
    <footer><button v-if="action" ref="cancel" type="button" class="ac-button ac-subtle" @click="cancel">{{ cancelLabel || t('cancel') }}</button>
      <button ref="confirm" type="submit" :class="['ac-button', 'ac-primary', danger && 'ac-danger']" :disabled="busy">{{ action || t('close') }}</button></footer>
  </form>
</dialog>`,
};
