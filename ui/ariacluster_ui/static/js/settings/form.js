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
import { SettingsSection } from "ariacluster/settings/section.js";
import template from "ariacluster/settings/form.vue";

// The sections of the form. A field is a line of text, unless `SPECIAL_FIELDS` in section.js has its name.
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
  template,
};
