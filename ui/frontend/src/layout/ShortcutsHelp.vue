<script>
// The list of keyboard shortcuts, opened with "?".
import { Icon, t } from "@/index.js";

const GROUPS = {
  everywhere: { add: ["a"], search: ["/"], undo: ["z"], help: ["?"] },
  list: {
    move: ["j", "k"],
    range: [t("key.shift"), "j"],
    select: ["x"],
    all: [t("key.ctrl"), "A"],
    open: [t("key.enter")],
    pause: ["p"],
    remove: [t("key.delete")],
    menu: [t("key.shift"), "F10"],
  },
};

export default {
  components: { Icon },
  props: { pages: Array },
  data: () => ({ shown: false, groups: GROUPS }),
  methods: {
    t,
    async open() {
      this.shown = true;
      await this.$nextTick();
      this.$refs.dialog.showModal();
    },
    closeIfOutside(event) {
      if (event.target === this.$refs.dialog) this.$refs.dialog.close();
    },
  },
};
</script>

<template>
  <dialog
    v-if="shown"
    ref="dialog"
    class="ac-dialog ac-shortcuts"
    :aria-label="t('shortcuts.title')"
    @close="shown = false"
    @pointerdown="closeIfOutside"
  >
    <header>
      <h2>{{ t("shortcuts.title") }}</h2>
      <button type="button" class="ac-icon-button" :aria-label="t('close')" @click="$refs.dialog.close()">
        <Icon name="x" />
      </button>
    </header>
    <template v-for="(shortcuts, group) in groups" :key="group">
      <h3>{{ t("shortcuts." + group) }}</h3>
      <dl>
        <template v-for="(keys, name) in shortcuts" :key="name">
          <dt><kbd v-for="key in keys" :key="key">{{ key }}</kbd></dt>
          <dd>{{ t("shortcuts." + name) }}</dd>
        </template>
      </dl>
    </template>
    <h3>{{ t("shortcuts.go") }}</h3>
    <dl>
      <template v-for="page in pages" :key="page.path">
        <dt>
          <kbd>g</kbd>
          <kbd>{{ page.shortcut }}</kbd>
        </dt>
        <dd>{{ t(page.key) }}</dd>
      </template>
    </dl>
  </dialog>
</template>
