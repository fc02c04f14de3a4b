// One section of the settings form, and the components for its fields. A field edits its setting in `form` directly.
// Every field is offered the same props (`fieldProps` in form.js), and declares those that it needs.
import { Icon, t } from "ariacluster";
import { SaveTo } from "ariacluster/controls/save_to.js";
import { DownloadFolders } from "ariacluster/settings/download_folders.js";
import { WeeklyHours, slowModeText } from "ariacluster/settings/weekly_hours.js";
import checkboxTemplate from "ariacluster/settings/checkbox_field.vue";
import notifyEventsTemplate from "ariacluster/settings/notify_events_field.vue";
import originLimitsTemplate from "ariacluster/settings/origin_limits_field.vue";
import saveToTemplate from "ariacluster/settings/save_to_field.vue";
import slowHoursTemplate from "ariacluster/settings/slow_hours_field.vue";
import strategyTemplate from "ariacluster/settings/strategy_field.vue";
import textTemplate from "ariacluster/settings/text_field.vue";
import template from "ariacluster/settings/section.vue";

const EVENTS = ["task_completed", "task_failed", "node_lost", "node_problem", "login_refused"];

// Return the component for a field. Without `inheritAttrs: false`, the props that it ignores would become attributes.
const defineField = (options) => ({ inheritAttrs: false, ...options });

const TextField = defineField({
  props: { name: String, form: Object, errorField: String },
  methods: { t },
  template: textTemplate,
});

const CheckboxField = defineField({
  props: { name: String, form: Object },
  methods: { t },
  template: checkboxTemplate,
});

const SaveToField = defineField({
  components: { SaveTo },
  props: { form: Object },
  methods: { t },
  template: saveToTemplate,
});

const StrategyField = defineField({
  props: { form: Object, strategies: Array },
  methods: { t },
  template: strategyTemplate,
});

const SlowHoursField = defineField({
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
  template: slowHoursTemplate,
});

const NotifyEventsField = defineField({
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
  template: notifyEventsTemplate,
});

const OriginLimitsField = defineField({
  components: { Icon },
  props: { form: Object },
  methods: {
    t,
    addLimit() {
      this.form.origin_limits.push(["", ""]);
      this.$nextTick(() => [...this.$el.querySelectorAll(".ac-origin input")].at(-2)?.focus());
    },
  },
  template: originLimitsTemplate,
});

// The components of the fields that are not plain text.
const SPECIAL_FIELDS = {
  deliver_to: SaveToField,
  download_folders: defineField(DownloadFolders),
  notify_on: NotifyEventsField,
  origin_limits: OriginLimitsField,
  public_mirror: CheckboxField,
  relay: CheckboxField,
  slow_hours: SlowHoursField,
  strategy: StrategyField,
};

export const SettingsSection = {
  components: { Icon },
  inheritAttrs: false,
  props: { section: Object },
  methods: { t, componentOf: (name) => SPECIAL_FIELDS[name] ?? TextField },
  template,
};
