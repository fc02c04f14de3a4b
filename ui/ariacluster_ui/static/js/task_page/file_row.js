// One file on the page of a download. The slot has its size and state.
import { Icon, t } from "ariacluster";
import { isViewable } from "ariacluster/files/copies.js";
import { saveFiles } from "ariacluster/files/save.js";
import template from "ariacluster/task_page/file_row.vue";

export const FileRow = {
  components: { Icon },
  // `link` is the file's URL, or empty if it can't be read. A file that is not `finished` can be played, but not saved.
  props: { path: String, link: String, finished: Boolean, error: String, icon: { default: "file-down" } },
  computed: {
    name: ({ path }) => path.split("/").at(-1),
    folder: ({ path }) => path.split("/").slice(0, -1).join("/"),
  },
  methods: { t, isViewable, saveFiles },
  template,
};
