// A command or an address, with a button that copies it.
import { Icon, copyText, showToast, t } from "ariacluster";
import template from "ariacluster/controls/copyable.vue";

export async function copyAndConfirm(text) {
  const copied = await copyText(text);
  showToast({ text: t(copied ? "task.copied" : "task.not_copied"), tone: copied ? "ok" : "error" });
}

export const Copyable = {
  components: { Icon },
  props: { text: String },
  computed: { label: ({ text }) => t("connect.copy", { name: text }) },
  methods: { copyAndConfirm },
  template,
};
