// Tell the user about completed downloads while the tab is in the background: in its title, and as notifications.
import { ref } from "vue";
import { url } from "@/browser/url.js";
import { t } from "@/i18n.js";
import { preference } from "@/browser/preferences.js";
import { onMessage, state } from "@/state.js";

// The number of downloads that were completed since the user left the tab.
export const completedInBackground = ref(0);

// Whether this page may show notifications. Browsers allow them only on HTTPS and localhost.
export const canNotify = isSecureContext && "Notification" in window;

export const notifies = preference("notify", false);
notifies.value &&= canNotify && Notification.permission === "granted";

// Turn notifications on or off. Turning them on makes the browser ask for permission, if necessary.
export async function setNotifies(on) {
  notifies.value = on && (await Notification.requestPermission()) === "granted";
}

// A hidden tab gets no pushes, but this short message every few seconds (ariacluster_ui/live_updates.py).
onMessage("background", ({ down, completed, name }) => {
  state.backgroundSpeed = down;
  if (!completed || !document.hidden) return;
  completedInBackground.value += completed;
  if (!notifies.value) return;
  const text = completed === 1 ? name : t("notify.many", { n: completed });
  const notification = new Notification(t("notify.title"), { body: text, icon: url("/favicon.ico"), tag: "completed" });
  notification.addEventListener("click", () => window.focus());
});

document.addEventListener("visibilitychange", () => {
  if (!document.hidden) completedInBackground.value = 0;
});
