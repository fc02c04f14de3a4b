// Show that an action is under way, and keep a double click from starting a second one.
import { state } from "@/state.js";

let clicked = null; // the button whose click is being handled
let hasClickActed = false; // whether the latest single click has begun an action

// The second click would hit whatever the first one has brought there: "Resume" instead of "Pause", or the next row.
function onClick(event) {
  if (event.detail > 1 && hasClickActed) {
    event.preventDefault();
    event.stopPropagation();
    return;
  }
  hasClickActed = false;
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
