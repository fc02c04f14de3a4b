// The functions and small components that all pages share. Modules import them from "ariacluster".
// Python calls the functions of `window.ariacluster`.
import * as format from "ariacluster/format.js";
import { push, receive } from "ariacluster/frame_rate.js";
import { loadSnapshot, showToast, state, watchSocket } from "ariacluster/state.js";
import { setTheme } from "ariacluster/browser/theme.js";

export { format };
export { copyText } from "ariacluster/browser/clipboard.js";
export { chooseLanguage, chosenLanguage, language, languages, t, translate } from "ariacluster/i18n.js";
export { Icon } from "ariacluster/controls/icon.js";
export { Menu } from "ariacluster/controls/menu.js";
export {
  fileUrl,
  lastView,
  navigate,
  ownUrl,
  prefix,
  queryParams,
  route,
  setQuery,
  url,
} from "ariacluster/browser/url.js";
export { canNotify, completedInBackground, notifies, setNotifies } from "ariacluster/browser/notifications.js";
export {
  COLORS,
  NodeChip,
  absenceOf,
  clusterTone,
  isMissing,
  nodeColor,
  nodeName,
} from "ariacluster/nodes/node_chip.js";
export { preference } from "ariacluster/browser/preferences.js";
export { sparkline } from "ariacluster/controls/sparkline.js";
export { dismissToast, loadSnapshot, logOut, onMessage, showToast, state } from "ariacluster/state.js";
export { setTheme } from "ariacluster/browser/theme.js";

window.ariacluster = { format, push, receive, showToast, state };
setTheme();
loadSnapshot();
watchSocket();
