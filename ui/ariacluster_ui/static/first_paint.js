// Runs inline before the first paint of every page, also of the login, so that a dark page does not flash white.
(() => {
  // Links to other nodes take these preferences along (`webAppUrl`), because each node has its own localStorage.
  window.AC_CARRIED = ["ac-theme", "ac-detailed-rows", "ac-columns", "ac-column-widths"];
  window.AC_THEME = "auto";
  const root = document.documentElement;
  const carried = new URLSearchParams(location.hash.slice(1));
  const language = carried.get("language");
  try {
    if (language !== null) {
      history.replaceState(history.state, "", location.pathname + location.search);
      for (const key of window.AC_CARRIED) if (carried.has(key)) localStorage.setItem(key, carried.get(key));
      if (carried.has("offline")) sessionStorage.setItem("ac-offline-node", carried.get("offline"));
    }
    if (/^[a-z]{2}$/.test(language)) {
      document.cookie = `ariacluster_language=${language}; path=/; max-age=31536000; samesite=lax`;
      // Reading the cookie waits until the browser has stored it.
      if (language !== root.lang && document.cookie) location.reload();
    }
    window.AC_THEME = localStorage.getItem("ac-theme") || "auto";
  } catch {
    // Without storage, the defaults apply.
  }
  const followsDark = window.AC_THEME === "auto" && matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = window.AC_THEME === "dark" || followsDark ? "dark" : "light";
})();
