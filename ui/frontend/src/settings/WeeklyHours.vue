<script>
// Edit hours of the week. The model is text, as ariacluster/domain/speed_limit.py reads it: "mon-fri 08:00-17:00, …".
import { locale, t } from "@/i18n.js";
import Icon from "@/controls/Icon.vue";
import FieldNote from "@/controls/FieldNote.vue";

const DAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const SPAN = /(?:([a-z]{3})(?:-([a-z]{3}))?\s+)?(\d\d:\d\d)-(\d\d:\d\d)/g;
const WORKING_HOURS = { first: "mon", last: "fri", begin: "08:00", end: "17:00" };

// Return the short name of a weekday, where 0 is Monday. January 1, 2024 was a Monday.
const dayName = (index) => new Date(2024, 0, 1 + index).toLocaleDateString(locale, { weekday: "short" });

export default {
  components: { FieldNote, Icon },
  props: { modelValue: String },
  emits: ["update:modelValue"],
  setup: () => ({ t, dayName, days: DAYS, workingHours: WORKING_HOURS }),
  computed: {
    // The text as rows for the fields. A time field can't show 24:00, so it gets 00:00 instead.
    spans() {
      return [...this.modelValue.toLowerCase().matchAll(SPAN)].map(([, first, last, begin, end]) => ({
        first: first || "mon",
        last: last || first || "sun",
        begin,
        end: end.replace("24:00", "00:00"),
      }));
    },
  },
  methods: {
    update(spans) {
      const texts = spans.map(
        ({ first, last, begin, end }) => `${first}-${last} ${begin}-${end.replace("00:00", "24:00")}`,
      );
      this.$emit("update:modelValue", texts.join(", "));
    },
    change(index, part, { target }) {
      if (target.value) this.update(this.spans.with(index, { ...this.spans[index], [part]: target.value }));
    },
  },
};
</script>

<template>
  <div class="ac-field ac-wide-field">
    <span>{{ t("set.slow_hours") }}</span>
    <div v-for="(span, i) in spans" :key="i" class="ac-hours">
      <select
        v-for="part in ['first', 'last']"
        :key="part"
        :value="span[part]"
        :aria-label="t('hours.' + part)"
        @change="change(i, part, $event)"
      >
        <option v-for="(day, n) in days" :key="day" :value="day">{{ dayName(n) }}</option>
      </select>
      <input
        v-for="part in ['begin', 'end']"
        :key="part"
        type="time"
        name="slow_hours"
        :value="span[part]"
        :aria-label="t('hours.' + part)"
        @change="change(i, part, $event)"
      />
      <button
        type="button"
        class="ac-icon-button"
        :aria-label="t('hours.remove')"
        @click="update(spans.toSpliced(i, 1))"
      >
        <Icon name="x" />
      </button>
    </div>
    <button type="button" class="ac-button" @click="update([...spans, workingHours])">
      <Icon name="plus" />{{ t("hours.add") }}
    </button>
    <FieldNote name="slow_hours" :help="t('set.slow_hours.help')" />
  </div>
</template>
