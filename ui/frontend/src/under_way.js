// Show that an action is under way, and keep a double click from starting a second one.
import { state } from "@/state.js";

const DOUBLE_PRESS_MS = 500;

let clicked = null; // the button whose click is being handled
let hasClickActed = false; // whether the latest single click has begun an action
let latest = null; // the target and time of that click

// The browser counts only the clicks of a mouse, not those of a key. A form that is sent twice needs no guard here.
function isSecondClick({ detail, target, timeStamp }) {
  if (detail) return detail > 1;
  return target === latest?.target && target.type !== "submit" && timeStamp - latest.timeStamp < DOUBLE_PRESS_MS;
}

// The second click would hit whatever the first one has brought there: "Resume" instead of "Pause", or the next row.
function onClick(event) {
  if (hasClickActed && isSecondClick(event)) {
    event.preventDefault();
    event.stopPropagation();
    return;
  }
  hasClickActed = false;
  latest = { target: event.target, timeStamp: event.timeStamp };
  // A menu closes at a click, so the button that has opened it stands for its items.
  clicked = event.target.closest?.(".ac-menu")?.querySelector("button") ?? event.target.closest?.("button, a");
  setTimeout(() => (clicked = null));
}
addEventListener("click", onClick, { capture: true });

// Mark the clicked button, if any, and show the bar at the top of the page. Return the function that ends both.
export function showUnderWay() {
  const button = clicked;
  hasClickActed ||= !!button;
  button?.setAttribute("aria-busy", "true");
  state.actionsUnderWay += 1;
  return () => {
    button?.removeAttribute("aria-busy");
    state.actionsUnderWay -= 1;
  };
}

// Run an action that needs no event to Python, such as a request over HTTP.
export async function runInBrowser(action) {
  const hideUnderWay = showUnderWay();
  try {
    await action();
  } finally {
    hideUnderWay();
  }
}
