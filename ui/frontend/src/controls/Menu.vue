<script>
// A menu behind a button. Each item has an `id`, a `text` and an `icon`, and may have these:
//   help: A tooltip.
//   href: The item is a link that opens in a new tab.
//   danger, disabled: The item is red, or can't be chosen.
//   separator: A line is drawn above the item.
import { moveFocus } from "@/controls/menu.js";
import Icon from "@/controls/Icon.vue";

let openMenu = null;
addEventListener("scroll", () => openMenu?.closeIfMoved(), { passive: true, capture: true });
addEventListener("pointerdown", (event) => {
  if (openMenu && !openMenu.$el.contains(event.target)) openMenu.close();
});

export default {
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
};
</script>

<template>
  <div class="ac-menu" @click.stop>
    <button
      ref="button"
      type="button"
      class="ac-icon-button"
      aria-haspopup="menu"
      :aria-expanded="shown ? 'true' : 'false'"
      :aria-label="label"
      @click="toggle"
    >
      <slot><Icon name="ellipsis-vertical" /></slot>
    </button>
    <div v-if="shown" ref="list" role="menu" class="ac-menu-list" :style="position" @keydown="onKey">
      <template v-for="item in items" :key="item.id">
        <hr v-if="item.separator" />
        <a
          v-if="item.href"
          role="menuitem"
          tabindex="-1"
          :href="item.href"
          target="_blank"
          rel="noopener"
          @click="close()"
        >
          <Icon :name="item.icon" />{{ item.text }}
        </a>
        <button
          v-else
          type="button"
          role="menuitem"
          tabindex="-1"
          :class="item.danger && 'ac-danger'"
          :aria-disabled="item.disabled ? 'true' : null"
          :title="item.help"
          @click="pick(item)"
        >
          <Icon :name="item.icon" />{{ item.text }}
        </button>
      </template>
    </div>
  </div>
</template>
