<script>
// The settings of the cluster, as text, and those of this browser. Saving sends all changed fields at once.
// The form follows changes from elsewhere, and marks the fields that the user has changed, too.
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
import { formMixin } from "@/controls/form.js";
import FormError from "@/controls/FormError.vue";
import { abandon } from "@/requests.js";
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

const copy = (values) => JSON.parse(JSON.stringify(values));

function difference(form, values) {
  const changed = ([name, value]) => JSON.stringify(value) !== JSON.stringify(values[name]);
  return Object.fromEntries(Object.entries(form).filter(changed));
}

export default {
  mixins: [formMixin],
  components: { FormError, Icon, SettingsSection },
  props: { values: Object, units: Object, strategies: Array, slowModeUntil: Number },
  emits: ["load", "save", "test"],
  setup: () => ({ common: COMMON, advanced: ADVANCED }),
  data: () => ({
    state,
    form: null,
    basedOn: {}, // the value that each setting had before the user changed it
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
    // The names of the user's changes whose settings have been changed elsewhere since.
    conflicts({ changes, basedOn, values, submission }) {
      // While the form is being saved, the new values may be its own.
      return values && !submission.busy
        ? Object.keys(difference(basedOn, values)).filter((name) => name in changes)
        : [];
    },
    fieldProps({ form, values, changes, conflicts, units, strategies, slowModeUntil }) {
      return { form, values, changes, conflicts, units, strategies, slowModeUntil };
    },
    // This changes whenever the settings may have changed.
    version: ({ state: { summary, history } }) =>
      [summary.connected, summary.slow_mode, history.find((row) => row.kind === "settings_changed")?.seq].join(),
    barText({ conflicts, changeCount }) {
      if (!conflicts.length) return t("settings.changed", { n: changeCount });
      return t("settings.conflicts", { names: conflicts.map((name) => t(`set.${name}`)) });
    },
    linkedField() {
      return this.form && queryParams().get("focus");
    },
    changeCount() {
      return Object.keys(this.changes).length;
    },
  },
  watch: {
    values: {
      immediate: true,
      handler(values, before) {
        if (!values) return;
        const edits = before
          ? { changes: difference(this.form, before), basedOn: this.basedOn }
          : state.unsavedSettings;
        this.show(values, edits ?? {});
      },
    },
    linkedField(name) {
      if (!name) return;
      // After a link, NiceGUI scrolls to the top in the next frame, which would undo an earlier scroll.
      requestAnimationFrame(() => this.reveal(name));
      setQuery({ focus: null });
    },
    changes(changes) {
      if (this.form) state.unsavedSettings = this.changeCount ? { changes, basedOn: this.basedOn } : null;
    },
    version: "load",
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
    // Show the cluster's values, except in the fields that the user has changed.
    show(values, { changes = {}, basedOn = {} }) {
      const kept = Object.keys(difference(changes, values)).map((name) => [name, basedOn[name]]);
      this.basedOn = { ...copy(values), ...Object.fromEntries(kept) };
      this.form = { ...copy(values), ...changes };
    },
    save() {
      if (!this.changeCount) return;
      const sent = copy(this.form);
      this.$emit("save", this.changes, this.submission, ({ result }) => {
        // The node may write a value in another way. The user may have typed on meanwhile.
        if (result) this.show(result.values, { changes: difference(this.form, sent), basedOn: result.values });
      });
    },
    load() {
      if (state.summary.connected === false) return;
      this.$emit("load", null);
    },
    // Scroll to the field of a setting and focus it.
    reveal(name) {
      const field = this.$el.querySelector(`[name="${CSS.escape(name)}"]`);
      field?.closest("details")?.setAttribute("open", "");
      field?.scrollIntoView({ block: "center" });
      field?.focus({ preventScroll: true });
    },
    discard() {
      abandon(this.submission);
      this.submission.error = null;
      this.show(this.values, {});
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
    <div v-else class="ac-skeleton"></div>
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
    <div v-else class="ac-skeleton"></div>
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
    <Transition name="ac-toast">
      <div v-if="changeCount" class="ac-savebar">
        <FormError />
        <span :class="conflicts.length && 'ac-danger'" role="status">{{ barText }}</span>
        <button type="button" class="ac-button ac-subtle" @click="discard">{{ t("settings.discard") }}</button>
        <button type="submit" class="ac-button ac-primary" :disabled="submission.busy">{{ t("save") }}</button>
      </div>
    </Transition>
  </form>
</template>
