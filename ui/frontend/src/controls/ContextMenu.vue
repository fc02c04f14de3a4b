<script>
// A menu at the pointer, after a right click or a long press.
// Its items are like those of Menu.vue, and `key` is a keyboard shortcut to show beside an item.
import { moveFocus } from "@/controls/menu.js";
import Icon from "@/controls/Icon.vue";

const MARGIN = 8;

export default {
  components: { Icon },
  props: { items: Array, label: String, x: Number, y: Number },
  emits: ["pick", "close"],
  data: () => ({ position: { visibility: "hidden" } }),
  async mounted() {
    this.previousFocus = document.activeElement;
    addEventListener("pointerdown", this.closeIfOutside, true);
    addEventListener("scroll", this.close, { passive: true, capture: true });
    addEventListener("resize", this.close);
    const { width, height } = this.$el.getBoundingClientRect();
    const inside = (start, size, available) => `${Math.max(MARGIN, Math.min(start, available - size - MARGIN))}px`;
    this.position = { left: inside(this.x, width, innerWidth), top: inside(this.y, height, innerHeight) };
    await this.$nextTick();
    this.menuItems()[0]?.focus({ preventScroll: true });
  },
  unmounted() {
    removeEventListener("pointerdown", this.closeIfOutside, true);
    removeEventListener("scroll", this.close, { capture: true });
    removeEventListener("resize", this.close);
  },
  methods: {
    menuItems() {
      return [...this.$el.querySelectorAll("[role=menuitem]")];
    },
    closeIfOutside(event) {
      if (!this.$el.contains(event.target)) this.close();
    },
    close() {
      this.$emit("close");
    },
    onKey(event) {
      if (!moveFocus(this.menuItems(), event)) {
        if (event.key !== "Escape" && event.key !== "Tab") return;
        this.previousFocus?.focus?.({ preventScroll: true });
        this.close();
      }
      event.preventDefault();
      event.stopPropagation();
    },
    pick(item) {
      this.previousFocus?.focus?.({ preventScroll: true });
      this.$emit("pick", item.id);
    },
  },
};
</script>

<template>
  <div
    role="menu"
    class="ac-menu-list ac-context"
    :aria-label="label"
    :style="position"
    @keydown="onKey"
    @contextmenu.prevent
  >
    <template v-for="item in items" :key="item.id">
      <hr v-if="item.separator" />
      <button type="button" role="menuitem" tabindex="-1" :class="item.danger && 'ac-danger'" @click.stop="pick(item)">
        <Icon :name="item.icon" />{{ item.text }}<kbd v-if="item.key" class="ac-desktop-only">{{ item.key }}</kbd>
      </button>
    </template>
  </div>
</template>
