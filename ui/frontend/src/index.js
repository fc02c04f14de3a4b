// The functions and small components that all pages share.
export * as format from "@/format.js";
export { copyText } from "@/browser/clipboard.js";
export { chooseLanguage, chosenLanguage, language, languages, t, translate } from "@/i18n.js";
export { default as Icon } from "@/controls/Icon.vue";
export { default as Menu } from "@/controls/Menu.vue";
export { fileUrl, lastView, navigate, ownUrl, prefix, queryParams, route, setQuery, url } from "@/browser/url.js";
export { canNotify, completedInBackground, notifies, setNotifies } from "@/browser/notifications.js";
export { default as NodeChip } from "@/nodes/NodeChip.vue";
export { COLORS, absenceOf, clusterTone, isMissing, nodeColor, nodeName } from "@/nodes/node_chip.js";
export { preference } from "@/browser/preferences.js";
export { sparkline } from "@/controls/sparkline.js";
export { dismissToast, loadSnapshot, onMessage, openAddDialog, showToast, state } from "@/state.js";
export { logOut } from "@/log_out.js";
export { setTheme } from "@/browser/theme.js";
