<script>
// One section of the settings form.
import { Icon, t } from "@/index.js";
import { defineField } from "@/settings/field.js";
import DownloadFolders from "@/settings/DownloadFolders.vue";
import TextField from "@/settings/TextField.vue";
import CheckboxField from "@/settings/CheckboxField.vue";
import SaveToField from "@/settings/SaveToField.vue";
import StrategyField from "@/settings/StrategyField.vue";
import SlowHoursField from "@/settings/SlowHoursField.vue";
import NotifyEventsField from "@/settings/NotifyEventsField.vue";
import OriginLimitsField from "@/settings/OriginLimitsField.vue";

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

export default {
  components: { Icon },
  inheritAttrs: false,
  props: { section: Object, conflicts: Array },
  computed: { conflicting: ({ section, conflicts }) => conflicts.filter((name) => section.fields.includes(name)) },
  methods: {
    t,
    componentOf: (name) => SPECIAL_FIELDS[name] ?? TextField,
    conflictText(name) {
      const value = [this.$attrs.values[name]].flat(2).join(" ");
      return t(value ? "settings.conflict" : "settings.conflict_empty", { setting: t(`set.${name}`), value });
    },
  },
};
</script>

<template>
  <section class="ac-card ac-section">
    <div class="ac-section-head">
      <Icon :name="section.icon" />
      <h2>{{ t("settings.section." + section.name) }}</h2>
      <p>{{ t("settings.section." + section.name + ".text") }}</p>
    </div>
    <div class="ac-section-fields">
      <component v-for="name in section.fields" :key="name" :is="componentOf(name)" :name="name" v-bind="$attrs" />
      <p v-for="name in conflicting" :key="name" class="ac-warning ac-wide-field">{{ conflictText(name) }}</p>
    </div>
  </section>
</template>
