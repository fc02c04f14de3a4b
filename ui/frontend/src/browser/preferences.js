// Choices that this browser remembers.
import { ref, watch } from "vue";

// A ref whose value is kept in localStorage. Without storage, it lasts until the page is reloaded.
export function preference(name, initial) {
  const value = ref(initial);
  try {
    const stored = JSON.parse(localStorage.getItem(`ac-${name}`));
    // Check the type, because the stored value may come from a link that somebody else has made (see first_paint.js).
    if (stored?.constructor === initial.constructor) value.value = stored;
    watch(value, () => localStorage.setItem(`ac-${name}`, JSON.stringify(value.value)), { deep: true });
  } catch {
    // The browser allows no storage, or the stored value is invalid.
  }
  return value;
}

// Return the preferences that a link to another node's web app takes along. There, first_paint.js stores them.
export function carriedPreferences() {
  try {
    return Object.fromEntries(Object.entries(localStorage).filter(([key]) => window.AC_CARRIED.includes(key)));
  } catch {
    return {};
  }
}
