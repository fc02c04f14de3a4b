// Light or dark, phone or desktop, and whether the user wants animations.
import { state } from "@/state.js";

const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const narrow = matchMedia("(max-width: 820px)");

// Store and apply a theme: "light", "dark" or "auto". Without a `choice`, apply the current one again.
export function setTheme(choice) {
  if (choice) {
    state.theme = choice;
    try {
      localStorage.setItem("ac-theme", choice);
    } catch {
      // Without storage, the choice lasts until the page is reloaded.
    }
  }
  state.dark = state.theme === "dark" || (state.theme === "auto" && prefersDark.matches);
  document.documentElement.dataset.theme = state.dark ? "dark" : "light";
}

prefersDark.addEventListener("change", () => setTheme());
narrow.addEventListener("change", () => {
  state.phone = narrow.matches;
});
state.phone = narrow.matches;
matchMedia("(prefers-reduced-motion: reduce)").addEventListener("change", (event) => {
  state.reducedMotion = event.matches;
});
