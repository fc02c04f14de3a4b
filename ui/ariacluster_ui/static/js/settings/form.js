// The settings of the cluster, as text, and those of this browser. Saving sends all changed fields at once.
// /settings?focus=NAME leads to the field of a setting.
import {
  Icon,
  canNotify,
  chooseLanguage,
  chosenLanguage,
  languages,
  notifies,
  queryParams,
  setNotifies,
  setQuery,
  setTheme,
  showToast,
  state,
  t,
} from "ariacluster";
import { SaveTo } from "ariacluster/controls/save_to.js";
import { DownloadFolders } from "ariacluster/settings/download_folders.js";
import { WeeklyHours, slowModeText } from "ariacluster/settings/weekly_hours.js";

// The sections of the form. `fields` lists only a section's text fields; the template adds its other controls.
const COMMON = [
  { name: "downloads", icon: "download", fields: ["max_downloads"] },
  { name: "speed", icon: "gauge", fields: ["speed_limit", "upload_limit", "slow_speed_limit"] },
  { name: "notify", icon: "bell", fields: ["notify"] },
];
const ADVANCED = [
  { name: "strategy", icon: "shuffle", fields: [] },
  { name: "data", icon: "chart", fields: ["data_cap", "data_cap_day", "time_zone"] },
  { name: "limits", icon: "scale", fields: ["min_free", "origin_connections", "keep_finished"] },
  { name: "retries", icon: "rotate-ccw", fields: ["max_attempts", "retry_delay", "max_retry_delay", "stall_timeout"] },
  { name: "nodes", icon: "server", fields: ["delivery_rules", "slots", "node_timeout", "forget_after"] },
  { name: "hub", icon: "server", fields: ["hf_endpoint", "hf_token"] },
  { name: "clients", icon: "folder", fields: ["path_aliases"] },
];
const EVENTS = ["task_completed", "task_failed", "node_lost", "node_problem", "login_refused"];
const THEMES = { light: "sun", auto: "monitor", dark: "moon" };
const SAVE_TIMEOUT_MS = 12000;

const copy = (values) => JSON.parse(JSON.stringify(values));

function difference(form, values) {
  const changed = ([name, value]) => JSON.stringify(value) !== JSON.stringify(values[name]);
  return Object.fromEntries(Object.entries(form).filter(changed));
}

// Make the browser ask before a reload loses unsaved edits. They may contain passwords, so they are kept only in memory,
// where they survive a visit to our other pages.
addEventListener("beforeunload", (event) => state.unsavedSettings && event.preventDefault());

export default {
  components: { DownloadFolders, Icon, SaveTo, WeeklyHours },
  props: {
    values: Object,
    strategies: Array,
    error: String,
    errorField: String,
    slowModeUntil: Number,
    saveCount: Number,
  },
  emits: ["load", "save", "test"],
  setup: () => ({ events: EVENTS }),
  data: () => ({
    state,
    form: null,
    busy: false,
    groups: { div: COMMON, details: ADVANCED }, // the sections, by the tag of the HTML element around them
    themes: THEMES,
    languages,
    chosenLanguage,
    canNotify,
  }),
  computed: {
    notifies: () => notifies.value,
    apiUrl: () => state.nodes[state.summary.node?.id]?.api_url,
    notifyOn: {
      get() {
        return this.form.notify_on.split(",").filter(Boolean);
      },
      set(kinds) {
        this.form.notify_on = kinds.join();
      },
    },
    changes() {
      return this.form ? difference(this.form, this.values) : {};
    },
    linkedField() {
      return this.form && queryParams().get("focus");
    },
    changeCount() {
      return Object.keys(this.changes).length;
    },
  },
  watch: {
    // NiceGUI sends all props again when any of them changes, such as the error. So keep what the user has typed.
    values: {
      immediate: true,
      handler(values, before) {
        this.busy = false;
        if (!values) return;
        this.form = { ...copy(values), ...(before ? difference(this.form, before) : state.unsavedSettings) };
        this.$nextTick(() => this.reveal(this.errorField));
      },
    },
    linkedField(name) {
      if (!name) return;
      // After a link, NiceGUI scrolls to the top in the next frame, which would undo an earlier scroll.
      requestAnimationFrame(() => this.reveal(name));
      setQuery({ focus: null });
    },
    saveCount() {
      this.form = copy(this.values);
    },
    changes(changes) {
      if (this.form) state.unsavedSettings = this.changeCount ? changes : null;
    },
    "state.summary.slow_mode": "load",
  },
  mounted() {
    this.load();
  },
  unmounted() {
    if (state.unsavedSettings) showToast({ text: t("settings.unsaved") });
  },
  methods: {
    t,
    setTheme,
    setNotifies,
    chooseLanguage,
    slowModeText,
    save() {
      if (!this.changeCount || this.busy) return;
      this.busy = true;
      setTimeout(() => {
        this.busy = false;
      }, SAVE_TIMEOUT_MS);
      this.$emit("save", this.changes);
    },
    load() {
      this.$emit("load", null);
    },
    // Scroll to the field of a setting and focus it. Only the name's first word counts: origin_limits.HOST is origin_limits.
    reveal(name) {
      const field = name && this.$el.querySelector(`[name="${name.match(/\w*/)[0]}"]`);
      field?.closest("details")?.setAttribute("open", "");
      field?.scrollIntoView({ block: "center" });
      field?.focus({ preventScroll: true });
    },
    discard() {
      this.form = copy(this.values);
      this.load();
    },
    // Set the hours of slow mode. If no time zone is set, use the browser's: the user means that one, but nodes in
    // containers often have UTC.
    setHours(text) {
      this.form.slow_hours = text;
      this.form.time_zone ||= Intl.DateTimeFormat().resolvedOptions().timeZone;
    },
    addLimit() {
      this.form.origin_limits.push(["", ""]);
      this.$nextTick(() => [...this.$el.querySelectorAll(".ac-origin input")].at(-2)?.focus());
    },
  },
  template: `
<form class="ac-settings" @submit.prevent="save">
  <template v-for="(sections, tag) in groups" :key="tag">
    <component v-if="form" :is="tag" class="ac-sections">
    <summary v-if="tag === 'details'" class="ac-card ac-section-head"><Icon name="chevron-right"/><b>{{ t('settings.advanced') }}</b><span>{{ t('settings.advanced_text') }}</span></summary>
    <section v-for="section in sections" :key="section.name" class="ac-card ac-section"><div class="ac-section-head"><Icon :name="section.icon"/><h2>{{ t('settings.section.' + section.name) }}</h2><p>{{ t('settings.section.' + section.name + '.text') }}</p></div>
      <div class="ac-section-fields">
        <label v-if="section.name === 'downloads'" class="ac-field"><span>{{ t('set.deliver_to') }}</span><SaveTo v-model="form.deliver_to"/><small>{{ t('set.deliver_to.help') }}</small></label>
        <label v-for="setting in section.fields" :key="setting" :class="['ac-field', setting === 'notify' && 'ac-wide-field']"><span>{{ t('set.' + setting) }}</span>
          <input type="text" :name="setting" v-model="form[setting]" :placeholder="t('set.' + setting + '.none')" autocomplete="off" spellcheck="false" :aria-invalid="errorField === setting ? 'true' : null"><small>{{ t('set.' + setting + '.help') }}</small></label>
        <DownloadFolders v-if="section.name === 'downloads'"/>
        <div v-if="section.name === 'strategy'" class="ac-choices ac-wide-field" role="radiogroup" :aria-label="t('set.strategy')">
          <label v-for="strategy in strategies" :key="strategy" :class="['ac-choice', form.strategy === strategy && 'ac-selected']"><input type="radio" name="strategy" :value="strategy" v-model="form.strategy"><span><b>{{ t('strategy.' + strategy) }}</b><small>{{ t('strategy.' + strategy + '.text') }}</small></span></label></div>
        <label v-if="section.name === 'data'" class="ac-check ac-wide-field"><input type="checkbox" name="relay" v-model="form.relay"><span>{{ t('set.relay') }}<small class="ac-muted">{{ t('set.relay.help') }}</small></span></label>
        <label v-if="section.name === 'hub'" class="ac-check ac-wide-field"><input type="checkbox" name="public_mirror" v-model="form.public_mirror"><span>{{ t('set.public_mirror') }}<small class="ac-muted">{{ t('set.public_mirror.help') }}</small></span></label>
        <WeeklyHours v-if="section.name === 'speed'" :model-value="form.slow_hours" @update:model-value="setHours"/>
        <p v-if="section.name === 'speed' && values.slow_mode !== 'auto'" class="ac-warning ac-wide-field">{{ slowModeText({mode: values.slow_mode, until: slowModeUntil}) }}</p>
        <fieldset v-if="section.name === 'notify' && values.notify" class="ac-choices ac-wide-field"><legend>{{ t('set.notify_on') }}</legend>
          <label v-for="kind in events" :key="kind" class="ac-check"><input type="checkbox" :value="kind" v-model="notifyOn" :disabled="form.notify_on === kind">{{ t('set.notify_on.' + kind) }}</label></fieldset>
        <p v-if="section.name === 'notify' && values.notify"><button type="button" class="ac-button" :disabled="'notify' in changes" @click="$emit('test')"><Icon name="bell"/>{{ t('notify.test') }}</button></p>
        <div v-if="section.name === 'limits'" class="ac-field ac-wide-field"><span>{{ t('set.origin_limits') }}</span>
          <div v-for="(pair, i) in form.origin_limits" :key="i" class="ac-origin"><input class="ac-input" name="origin_limits" v-model="pair[0]" placeholder="mirror.example.org" :aria-label="t('set.server')" spellcheck="false"><input class="ac-input" v-model="pair[1]" placeholder="4" inputmode="numeric" :aria-label="t('set.server_limit')"><button type="button" class="ac-icon-button" :aria-label="t('set.server_remove', {server: pair[0]})" @click="form.origin_limits.splice(i, 1)"><Icon name="x"/></button></div>
          <button type="button" class="ac-button" @click="addLimit"><Icon name="plus"/>{{ t('set.server_add') }}</button><small>{{ t('set.origin_limits.help') }}</small></div>
      </div></section>
    </component>
    <div v-else-if="!error" class="ac-skeleton"></div>
    <template v-if="tag === 'div'">
    <slot name="access"></slot>
    <section class="ac-card ac-section"><div class="ac-section-head"><Icon name="sun"/><h2>{{ t('theme.label') }}</h2><p>{{ t('settings.appearance_text') }}</p></div>
      <div class="ac-section-fields"><div class="ac-segments ac-themes" role="group" :aria-label="t('theme.label')"><button v-for="(icon, theme) in themes" :key="theme" type="button" :aria-pressed="state.theme === theme ? 'true' : 'false'" @click="setTheme(theme)"><Icon :name="icon"/>{{ t('theme.' + theme) }}</button></div>
        <label class="ac-field"><span>{{ t('language.label') }}</span><select name="language" :value="chosenLanguage" @change="chooseLanguage($event.target.value)"><option value="">{{ t('language.auto') }}</option><option v-for="(name, code) in languages" :key="code" :value="code" :lang="code">{{ name }}</option></select></label>
        <label class="ac-check"><input type="checkbox" name="browser_notify" :checked="notifies" :disabled="!canNotify" @change="setNotifies($event.target.checked)"><span>{{ t('notify.setting') }}<small v-if="!canNotify" class="ac-muted">{{ t('notify.insecure') }}</small></span></label></div></section>
    <slot name="programs"></slot>
    </template>
  </template>
  <section class="ac-card ac-section"><div class="ac-section-head"><Icon name="info"/><h2>{{ t('settings.about') }}</h2></div>
    <dl class="ac-facts"><div><dt>{{ t('about.cluster') }}</dt><dd>{{ state.summary.cluster }}</dd></div><div><dt>{{ t('about.node') }}</dt><dd class="ac-truncate"><bdi>{{ state.summary.node?.name }}</bdi></dd></div><div><dt>{{ t('fact.version') }}</dt><dd>{{ state.summary.version }}</dd></div></dl>
    <p class="ac-help"><span class="ac-desktop-only"><kbd>?</kbd> {{ t('shortcuts.title') }}</span><span>{{ t('about.command_line') }} <code class="ac-mono">ariacluster --help</code></span><a v-if="apiUrl" :href="apiUrl + '/docs'" target="_blank">{{ t('about.api') }}</a></p></section>
  <p v-if="error && !changeCount" class="ac-form-error" role="alert"><Icon name="circle-alert"/>{{ error }}</p>
  <Transition name="ac-toast"><div v-if="changeCount" class="ac-savebar"><span v-if="error" class="ac-danger" role="alert">{{ error }}</span><span v-else>{{ t('settings.changed', {n: changeCount}) }}</span><button type="button" class="ac-button ac-subtle" @click="discard">{{ t('settings.discard') }}</button><button type="submit" class="ac-button ac-primary" :disabled="busy">{{ t('save') }}</button></div></Transition>
</form>`,
};
