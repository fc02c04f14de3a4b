// The download folder of each node. It is a setting of that machine, so the web app can only say how to change it.
import { NodeChip, state, t } from "ariacluster";
import { Copyable } from "ariacluster/controls/copyable.js";
import template from "ariacluster/settings/download_folders.vue";

export const DownloadFolders = {
  components: { Copyable, NodeChip },
  computed: { nodes: () => Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name)) },
  methods: { t },
  template,
};
