<script>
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
} from "@/index.js";
import SettingsSection from "@/settings/SettingsSection.vue";

// The sections of the form. A field is a line of text, unless `SPECIAL_FIELDS` in SettingsSection.vue has its name.
const COMMON = [
  { name: "downloads", icon: "download", fields: ["deliver_to", "max_downloads", "download_folders"] },
  { name: "speed", icon: "gauge", fields: ["speed_limit", "upload_limit", "slow_speed_limit", "slow_hours"] },
  { name: "notify", icon: "bell", fields: ["notify", "notify_on"] },
];
const ADVANCED = [
  { name: "strategy", icon: "shuffle", fields: ["strategy"] },
  { name: "data", icon: "chart", fields: ["data_cap", "data_cap_day", "time_zone", "relay"] },
  { name: "limits", icon: "scale", fields: ["min_free", "origin_connections", "keep_finished", "origin_limits"] },
  { name: "retries", icon: "rotate-ccw", fields: ["max_attempts", "retry_delay", "max_retry_delay", "stall_timeout"] },
  {
    name: "nodes",
    icon: "server",
    fields: ["delivery_rules", "torrent_nodes", "slots", "node_timeout", "forget_after"],
  },
  { name: "hub", icon: "server", fields: ["hf_endpoint", "hf_token", "public_mirror"] },
  { name: "clients", icon: "folder", fields: ["path_aliases"] },
];
const THEMES = { light: "sun", auto: "monitor", dark: "moon" };
const SAVE_TIMEOUT_MS = 12000;

const copy = (values) => JSON.parse(JSON.stringify(values));

function difference(form, values) {
  const changed = ([name, value]) => JSON.stringify(value) !== JSON.stringify(values[name]);
  return Object.fromEntries(Object.entries(form).filter(changed));
}

// Make the browser ask before a reload loses unsaved edits. They may contain passwords, so they are kept only in
// memory, where they survive a visit to our other pages.
addEventListener("beforeunload", (event) => state.unsavedSettings && event.preventDefault());

export default {
  components: { Icon, SettingsSection },
  props: {
    values: Object,
    strategies: Array,
    error: String,
    errorField: String,
    slowModeUntil: Number,
    saveCount: Number,
  },
  emits: ["load", "save", "test"],
  setup: () => ({ common: COMMON, advanced: ADVANCED }),
  data: () => ({
    state,
    form: null,
    busy: false,
    themes: THEMES,
    languages,
    chosenLanguage,
    canNotify,
  }),
  computed: {
    notifies: () => notifies.value,
    apiUrl: () => state.nodes[state.summary.node?.id]?.api_url,
    changes() {
      return this.form ? difference(this.form, this.values) : {};
    },
    fieldProps({ form, values, changes, strategies, slowModeUntil, errorField }) {
      return { form, values, changes, strategies, slowModeUntil, errorField };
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
    // Scroll to the field of a setting and focus it.
    // Only the name's first word counts: origin_limits.HOST is origin_limits.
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
  },
};
</script>

<template>
  <form class="ac-settings" @submit.prevent="save">
    <div v-if="form" class="ac-sections">
      <SettingsSection
        v-for="section in common"
        :key="section.name"
        :section="section"
        v-bind="fieldProps"
        @test="$emit('test')"
      />
    </div>
    <div v-else-if="!error" class="ac-skeleton"></div>
    <slot name="access"></slot>
    <section class="ac-card ac-section">
      <div class="ac-section-head">
        <Icon name="sun" />
        <h2>{{ t("theme.label") }}</h2>
        <p>{{ t("settings.appearance_text") }}</p>
      </div>
      <div class="ac-section-fields">
        <div class="ac-segments ac-themes" role="group" :aria-label="t('theme.label')">
          <button
            v-for="(icon, theme) in themes"
            :key="theme"
            type="button"
            :aria-pressed="state.theme === theme ? 'true' : 'false'"
            @click="setTheme(theme)"
          >
            <Icon :name="icon" />{{ t("theme." + theme) }}
          </button>
        </div>
        <label class="ac-field">
          <span>{{ t("language.label") }}</span>
          <select name="language" :value="chosenLanguage" @change="chooseLanguage($event.target.value)">
            <option value="">{{ t("language.auto") }}</option>
            <option v-for="(name, code) in languages" :key="code" :value="code" :lang="code">{{ name }}</option>
          </select>
        </label>
        <label class="ac-check">
          <input
            type="checkbox"
            name="browser_notify"
            :checked="notifies"
            :disabled="!canNotify"
            @change="setNotifies($event.target.checked)"
          />
          <span>
            {{ t("notify.setting") }}<small v-if="!canNotify" class="ac-muted">{{ t("notify.insecure") }}</small>
          </span>
        </label>
      </div>
    </section>
    <slot name="programs"></slot>
    <details v-if="form" class="ac-sections">
      <summary class="ac-card ac-section-head">
        <Icon name="chevron-right" />
        <b>{{ t("settings.advanced") }}</b>
        <span>{{ t("settings.advanced_text") }}</span>
      </summary>
      <SettingsSection
        v-for="section in advanced"
        :key="section.name"
        :section="section"
        v-bind="fieldProps"
        @test="$emit('test')"
      />
    </details>
    <div v-else-if="!error" class="ac-skeleton"></div>
    <section class="ac-card ac-section">
      <div class="ac-section-head">
        <Icon name="info" />
        <h2>{{ t("settings.about") }}</h2>
      </div>
      <dl class="ac-facts">
        <div>
          <dt>{{ t("about.cluster") }}</dt>
          <dd>{{ state.summary.cluster }}</dd>
        </div>
        <div>
          <dt>{{ t("about.node") }}</dt>
          <dd class="ac-truncate"><bdi>{{ state.summary.node?.name }}</bdi></dd>
        </div>
        <div>
          <dt>{{ t("fact.version") }}</dt>
          <dd>{{ state.summary.version }}</dd>
        </div>
      </dl>
      <p class="ac-help">
        <span class="ac-desktop-only"><kbd>?</kbd> {{ t("shortcuts.title") }}</span>
        <span>{{ t("about.command_line") }} <code class="ac-mono">ariacluster --help</code></span>
        <a v-if="apiUrl" :href="apiUrl + '/docs'" target="_blank">{{ t("about.api") }}</a>
      </p>
    </section>
    <p v-if="error && !changeCount" class="ac-form-error" role="alert"><Icon name="circle-alert" />{{ error }}</p>
    <Transition name="ac-toast">
      <div v-if="changeCount" class="ac-savebar">
        <span v-if="error" class="ac-danger" role="alert">{{ error }}</span>
        <span v-else>{{ t("settings.changed", { n: changeCount }) }}</span>
        <button type="button" class="ac-button ac-subtle" @click="discard">{{ t("settings.discard") }}</button>
        <button type="submit" class="ac-button ac-primary" :disabled="busy">{{ t("save") }}</button>
      </div>
    </Transition>
  </form>
</template>
