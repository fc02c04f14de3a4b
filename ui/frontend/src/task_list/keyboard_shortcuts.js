// Keyboard control of the list of downloads: a mixin of TaskList.vue.
import { navigate, state } from "@/index.js";

const isTextField = (element) => element?.closest?.("input:not([type=checkbox]), textarea, select, [contenteditable]");

export const keyboardControl = {
  mounted() {
    addEventListener("keydown", this.onKey);
  },
  unmounted() {
    removeEventListener("keydown", this.onKey);
  },
  methods: {
    onKey(event) {
      if (state.modals.length || this.menu) return;
      const { key, target } = event;
      const inField = isTextField(target);
      if (key === "Escape") {
        if (inField) target.blur();
        else if (this.selectedCount) this.clearSelection();
        else this.leaveList();
        return;
      }
      const control = event.ctrlKey || event.metaKey;
      if (inField || event.altKey || (control && key !== "a")) return;
      if (key === "Enter" && target.closest?.("a, button, summary")) return;
      const ids = this.shortcutTargets();
      const shortcuts = {
        "/": () => this.$el.querySelector("[data-ac-search]").focus(),
        j: () => this.moveCurrent(1, event),
        k: () => this.moveCurrent(-1, event),
        arrowdown: () => this.moveCurrent(1, event),
        arrowup: () => this.moveCurrent(-1, event),
        x: () => this.current && this.select(this.current, event),
        p: () => this.togglePause(ids),
        delete: () => this.run("remove", ids),
        enter: () => this.current && navigate(`/downloads/${this.current}`),
      };
      const run = control ? this.selectMore : shortcuts[key.toLowerCase()];
      if (!run) return;
      event.preventDefault();
      run();
    },
    // Return the ids that a shortcut acts on: null for the selected rows, or else the row with the keyboard's cursor.
    shortcutTargets() {
      if (this.selectedCount) return null;
      return this.tasks[this.current] ? [this.current] : [];
    },
    // Move the keyboard's cursor one row down (`step` 1) or up (-1), and past the last row to the next page.
    // With Shift, select the rows on the way.
    moveCurrent(step, event) {
      const index = this.rows.findIndex((task) => task.id === this.current);
      const startIndex = step > 0 ? 0 : this.rows.length - 1;
      const next = this.rows[index >= 0 ? index + step : startIndex];
      if (next) {
        if (event.shiftKey) {
          if (index >= 0 && !this.selected.has(this.current)) this.select(this.current);
          this.select(next.id);
        }
        this.focusRow(next.id);
      } else if (!this.selectedCount && this.rows.length) this.openPage(this.page + step, step > 0 ? "first" : "last");
    },
    // Move the keyboard's cursor to the nearest other row if its row is among the `ids`, which are about to be removed.
    leaveRows(ids) {
      const index = this.rows.findIndex((task) => task.id === this.current);
      if (index < 0 || !ids.has(this.current)) return;
      const candidates = [...this.rows.slice(index), ...this.rows.slice(0, index).reverse()];
      this.focusRow(candidates.find((task) => !ids.has(task.id))?.id ?? null);
    },
    // Put the keyboard's cursor on a row.
    // The row also gets the focus, so that screen readers read it, and Enter opens it.
    async focusRow(id) {
      this.current = id;
      await this.$nextTick();
      const row = id && this.$el.querySelector?.(`[data-task="${CSS.escape(id)}"]`);
      if (!row) return;
      row.querySelector("a").focus({ preventScroll: true });
      row.scrollIntoView({ block: "nearest" });
    },
    leaveList() {
      this.current = null;
      if (this.$el.contains(document.activeElement)) document.activeElement.blur();
    },
  },
};
