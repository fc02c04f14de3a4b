// The card for a torrent that starts only after the user has chosen its files.
// It waits for the list of files, and shows it.
import { Icon, preference, t } from "ariacluster";
import { FileChoice } from "ariacluster/controls/file_picker.js";
import template from "ariacluster/task_page/first_file_choice.vue";

const MAX_DRAFTS = 10; // Without a limit, the drafts of removed downloads would stay forever.
// The choices that the user has not confirmed yet, each as [task id, numbers of the checked files], the newest first.
const drafts = preference("file-choices", []);

export const FirstFileChoice = {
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
  template,
};
