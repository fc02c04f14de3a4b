// Move the focus between menu items with the arrow keys, Home and End. Returns false for other keys.
export function moveFocus(items, event) {
  const current = items.indexOf(document.activeElement);
  const next = { ArrowDown: current + 1, ArrowUp: current - 1, Home: 0, End: items.length - 1 }[event.key];
  if (next === undefined) return false;
  items[(next + items.length) % items.length]?.focus();
  return true;
}
