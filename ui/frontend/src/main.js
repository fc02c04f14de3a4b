// The entry point of the build. It starts to load the cluster's state while NiceGUI's own scripts are still loading.
import "@/css/index.css";
import { setTheme } from "@/browser/theme.js";
import * as components from "@/components.js";
import * as format from "@/format.js";
import { push, receive } from "@/frame_rate.js";
import { abandon, request } from "@/requests.js";
import { loadSnapshot, showToast, state, watchSocket } from "@/state.js";

// Python calls these functions, and ariacluster_ui/vue_component.js draws these components.
window.ariacluster = { abandon, components, format, push, receive, request, showToast, state };
setTheme();
loadSnapshot();
watchSocket();
