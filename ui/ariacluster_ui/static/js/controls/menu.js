// A menu behind a button. Each item has an `id`, a `text` and an `icon`, and may have these:
//   help: A tooltip.
//   href: The item is a link that opens in a new tab.
//   danger, disabled: The item is red, or can't be chosen.
//   separator: A line is drawn above the item.
import { Icon } from "ariacluster/controls/icon.js";
import template from "ariacluster/controls/menu.vue";

let openMenu = null;
addEventListener("scroll", () => openMenu?.closeIfMoved(), { passive: true, capture: true });
addEventListener("pointerdown", (event) => {
  if (openMenu && !openMenu.$el.contains(event.target)) openMenu.close();
});

// Move the focus between menu items with the arrow keys, Home and End. Returns false for other keys.
export function moveFocus(items, event) {
  const current = items.indexOf(document.activeElement);
  const next = { ArrowDown: current + 1, ArrowUp: current - 1, Home: 0, End: items.length - 1 }[event.key];
  if (next === undefined) return false;
  items[(next + items.length) % items.length]?.focus();
  return true;
}

export const Menu = {
  components: { Icon },
  props: { items: Array, label: String },
  emits: ["pick"],
  data: () => ({ shown: false, position: null }),
  methods: {
    async toggle() {
      if (this.shown) {
        this.close();
        return;
      }
      openMenu?.close();
      openMenu = this;
      this.shown = true;
      this.openedAt = this.buttonPosition();
      this.position = { visibility: "hidden" };
      await this.$nextTick();
      this.position = this.findPosition();
      await this.$nextTick();
      this.menuItems()[0]?.focus({ preventScroll: true });
    },
    // Place the menu below its button, or above it if there is no space. The position is relative to the window, so
    // that a scrolling parent doesn't clip the menu.
    findPosition() {
      const button = this.$refs.button.getBoundingClientRect();
      const list = this.$refs.list.getBoundingClientRect();
      const fitsBelow = button.bottom + 4 + list.height < innerHeight;
      const left = Math.max(8, Math.min(button.right - list.width, innerWidth - list.width - 8));
      return {
        left: `${left}px`,
        top: `${fitsBelow ? button.bottom + 4 : Math.max(8, button.top - list.height - 4)}px`,
      };
    },
    buttonPosition() {
      const { x, y } = this.$refs.button?.getBoundingClientRect() ?? {};
      return `${x} ${y}`;
    },
    // The event of a scroll arrives a frame late, so it may be about one that has ended before the menu was opened.
    closeIfMoved() {
      if (this.buttonPosition() !== this.openedAt) this.close();
    },
    close(focusButton = false) {
      this.shown = false;
      if (openMenu === this) openMenu = null;
      if (focusButton) this.$refs.button.focus();
    },
    menuItems() {
      return [...(this.$refs.list?.querySelectorAll("[role=menuitem]:not([aria-disabled])") || [])];
    },
    onKey(event) {
      if (!moveFocus(this.menuItems(), event)) {
        if (event.key !== "Escape" && event.key !== "Tab") return;
        this.close(event.key === "Escape");
      }
      if (event.key !== "Tab") event.preventDefault();
      event.stopPropagation();
    },
    pick(item) {
      if (item.disabled) return;
      this.close(true);
      this.$emit("pick", item.id);
    },
  },
  template,
};
