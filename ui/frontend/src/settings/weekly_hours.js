import { t } from "@/i18n.js";
import { weekTime } from "@/format.js";

// Return a sentence that says that the user has switched slow mode "on" or "off". `until` is when the schedule applies
// again, in milliseconds since the epoch, or 0 for never.
export const slowModeText = ({ mode, until }) =>
  t(`slow.switched.${mode}`) + (until ? ` ${t("slow.until", { time: weekTime(until / 1000) })}` : "");
