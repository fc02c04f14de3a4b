import { copyText, showToast, t } from "@/index.js";

export async function copyAndConfirm(text) {
  const copied = await copyText(text);
  showToast({ text: t(copied ? "task.copied" : "task.not_copied"), tone: copied ? "ok" : "error" });
}
