// The list of keyboard shortcuts, opened with "?".
import { Icon, t } from "ariacluster";
import template from "ariacluster/layout/shortcuts_help.vue";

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

export const ShortcutsHelp = {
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
  template,
};
