<script>
// Cards that tell a new user what to do first, shown while the cluster has no downloads.
import { Icon, openAddDialog, ownUrl, state, t, url } from "@/index.js";

export default {
  components: { Icon },
  props: { destination: Object },
  emits: ["invite", "phone"],
  computed: {
    isShown: () => state.summary.tasks_total === 0,
    whereFilesGo({ destination }) {
      if (!destination) return "";
      if (destination.scattered) return t("first_steps.files_scattered");
      const folder = Object.values(state.nodes).find((node) => node.name === destination.nodes[0])?.folder;
      return t("first_steps.files_text", { folder, nodes: destination.nodes.join(", ") });
    },
  },
  methods: {
    t,
    url,
    openAddDialog,
    ownUrl,
  },
};
</script>

<template>
  <section v-if="isShown" class="ac-first-steps" :aria-label="t('first_steps.title')">
    <div class="ac-card">
      <h2><Icon name="download" />{{ t("first_steps.download") }}</h2>
      <p>{{ t("first_steps.download_text") }}</p>
      <button type="button" class="ac-button ac-primary" @click="openAddDialog">{{ t("first_steps.download") }}</button>
    </div>
    <div class="ac-card">
      <h2><Icon name="folder" />{{ t("first_steps.files") }}</h2>
      <p>{{ whereFilesGo }}</p>
      <a class="ac-button" :href="url('/settings?focus=deliver_to')">{{ t("first_steps.files_action") }}</a>
    </div>
    <div class="ac-card">
      <h2><Icon name="server" />{{ t("add_machine.title") }}</h2>
      <p>{{ t("first_steps.node_text") }}</p>
      <button type="button" class="ac-button" @click="$emit('invite')">{{ t("add_machine.title") }}</button>
    </div>
    <div class="ac-card">
      <h2><Icon name="smartphone" />{{ t("add_phone.title") }}</h2>
      <p>{{ t("first_steps.phone_text") }}</p>
      <button type="button" class="ac-button" @click="$emit('phone', ownUrl())">{{ t("add_phone.title") }}</button>
    </div>
    <p>
      <a :href="url('/settings?focus=programs')">{{ t("first_steps.program") }}</a>
      <span>{{ t("about.command_line") }} <code class="ac-mono">ariacluster --help</code></span>
    </p>
  </section>
</template>
