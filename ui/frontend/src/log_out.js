// End this browser's login.
import { url } from "@/browser/url.js";
import { t } from "@/i18n.js";
import { showToast, state } from "@/state.js";
import { runInBrowser } from "@/under_way.js";

async function endLogin() {
  state.isLoggingOut = true;
  const response = await fetch(url("/logout"), { method: "POST" }).catch(() => null);
  if (!response?.ok) {
    state.isLoggingOut = false;
    showToast({ text: t("account.logout_failed"), tone: "error" });
    return;
  }
  try {
    // The login page shows this warning.
    if (response.status !== 204) sessionStorage.setItem("ac-logout-warning", (await response.json()).warning);
  } finally {
    location.reload();
  }
}

export const logOut = () => state.isLoggingOut || runInBrowser(endLogin);
