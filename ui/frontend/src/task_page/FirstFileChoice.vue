<script>
// The card for a torrent that starts only after the user has chosen its files.
// It waits for the list of files, and shows it.
import { Icon, preference, t } from "@/index.js";
import FileChoice from "@/controls/FileChoice.vue";

const MAX_DRAFTS = 10; // Without a limit, the drafts of removed downloads would stay forever.
// The choices that the user has not confirmed yet, each as [task id, numbers of the checked files], the newest first.
const drafts = preference("file-choices", []);

export default {
  components: { FileChoice, Icon },
  props: { task: Object, choice: Object },
  emits: ["start"],
  computed: {
    wanted: {
      get() {
        return drafts.value.find(([id]) => id === this.task.id)?.[1] ?? this.choice.value;
      },
      set(numbers) {
        const others = drafts.value.filter(([id]) => id !== this.task.id);
        drafts.value = [[this.task.id, numbers], ...others].slice(0, MAX_DRAFTS);
      },
    },
  },
  methods: { t },
};
</script>

<template>
  <section
    v-if="task.file_choice === 'ready' && choice"
    class="ac-card ac-first-choice"
    :aria-label="t('task.choose_files')"
  >
    <header>
      <div>
        <h2>{{ t("task.choose_files") }}</h2>
        <p class="ac-muted">{{ t("task.choice.text") }}</p>
      </div>
      <button
        type="button"
        class="ac-button ac-primary"
        :disabled="!wanted.length"
        @click="$emit('start', { files: wanted })"
      >
        <Icon name="play" />{{ t("task.choice.start") }}
      </button>
    </header>
    <p v-for="warning in choice.warnings" :key="warning" class="ac-warning">{{ warning }}</p>
    <FileChoice :files="choice.files" v-model="wanted" />
  </section>
  <div v-else class="ac-card ac-empty" role="status">
    <Icon name="hourglass" />
    <b>{{ t("task.choice.fetching") }}</b>
    <p>{{ t("task.choice.fetching_text") }}</p>
  </div>
</template>
