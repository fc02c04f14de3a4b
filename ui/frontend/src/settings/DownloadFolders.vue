<script>
// The download folder of each node. It is a setting of that machine, so the web app can only say how to change it.
import { NodeChip, state, t } from "@/index.js";
import Copyable from "@/controls/Copyable.vue";

export default {
  components: { Copyable, NodeChip },
  computed: { nodes: () => Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name)) },
  methods: { t },
};
</script>

<template>
  <div class="ac-field ac-wide-field ac-download-folders">
    <span>{{ t("settings.folders", { n: nodes.length }) }}</span>
    <dl class="ac-values">
      <div v-for="node in nodes" :key="node.id">
        <dt><NodeChip :id="node.id" /></dt>
        <dd>
          <span><code class="ac-mono">{{ node.folder }}</code></span>
        </dd>
      </div>
    </dl>
    <details>
      <summary>{{ t("settings.folder_change") }}</summary>
      <p>{{ t("settings.folder_command") }}</p>
      <Copyable text="ariacluster service install --dir ~/Media" />
      <p>{{ t("settings.folder_others") }}</p>
      <p>{{ t("settings.folder_move") }}</p>
    </details>
  </div>
</template>
