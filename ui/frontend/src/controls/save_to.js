import { nodeName, t } from "@/index.js";

// Return the label for a value of `deliver_to`.
export function targetName(target) {
  if (target === "all") return t("save_to.all");
  return target.includes("=") ? t("save_to.tag", { tag: target }) : nodeName(target);
}
