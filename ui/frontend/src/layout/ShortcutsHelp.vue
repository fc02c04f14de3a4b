<script>
// The list of keyboard shortcuts, opened with "?".
import { t } from "@/index.js";
import Modal from "@/controls/Modal.vue";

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
  components: { Modal },
  props: { pages: Array },
  data: () => ({ groups: GROUPS }),
  methods: { t },
};
</script>

<template>
  <Modal class="ac-shortcuts" :heading="t('shortcuts.title')">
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
  </Modal>
</template>
