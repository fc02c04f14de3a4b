// Edit hours of the week. The model is text, as ariacluster/domain/speed_limit.py reads it: "mon-fri 08:00-17:00, …".
import { locale, t } from "ariacluster/i18n.js";
import { Icon } from "ariacluster/controls/icon.js";
import { weekTime } from "ariacluster/format.js";
import template from "ariacluster/settings/weekly_hours.vue";

const DAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const SPAN = /(?:([a-z]{3})(?:-([a-z]{3}))?\s+)?(\d\d:\d\d)-(\d\d:\d\d)/g;
const WORKING_HOURS = { first: "mon", last: "fri", begin: "08:00", end: "17:00" };

// Return the short name of a weekday, where 0 is Monday. January 1, 2024 was a Monday.
const dayName = (index) => new Date(2024, 0, 1 + index).toLocaleDateString(locale, { weekday: "short" });

// Return a sentence that says that the user has switched slow mode "on" or "off". `until` is when the schedule applies
// again, in milliseconds since the epoch, or 0 for never.
export const slowModeText = ({ mode, until }) =>
  t(`slow.switched.${mode}`) + (until ? ` ${t("slow.until", { time: weekTime(until / 1000) })}` : "");

export const WeeklyHours = {
  components: { Icon },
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
  template,
};
