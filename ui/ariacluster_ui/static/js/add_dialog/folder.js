// The part of the dialog for new downloads that previews a folder or model: its files with checkboxes, patterns, the
// token, and where the files go. It also previews a single file on Hugging Face, which may need a token and have parts.
// Each link gets a new instance, so that a token for one server never reaches another. For the same reason, the address
// of a model's server is used only once the user leaves its field: half of an address may be somebody else's.
import { Icon, format, onMessage, state, t, translate, url } from "ariacluster";
import { FileChoice } from "ariacluster/controls/file_picker.js";
import { GroupChanges } from "ariacluster/controls/group_changes.js";
import template from "ariacluster/add_dialog/folder.vue";

const LIST_DELAY_MS = 500;
// The fields of the dialog whose values change a preview.
const PREVIEWED = ["name", "out", "checksum", "dir", "node", "deliver_to", "copies", "headers", "trusted_hosts"];

let lastRequest = 0;

export const FolderPreview = {
  components: { FileChoice, GroupChanges, Icon },
  props: {
    link: Object, // `only_link` in the result of `check_text` (presenters/link_check.py)
    values: Object, // the values of the dialog's other fields
    detect: Boolean, // whether the link may turn out to be a single file
    automatic: Boolean, // whether the folder is listed at once, without a click
    optionsElement: Object, // the element under "More options" in which this component's fields appear
  },
  // `failed` makes the dialog open "More options", because a listing may fail for lack of a token or a pattern.
  emits: ["preview", "status", "file", "hub-file", "failed", "leave", "login"],
  data: () => ({
    fields: { include: "", exclude: "", token: "", hub: "", replace: false },
    // The sync interval in seconds. It is not among the `fields`, because it doesn't change the preview.
    syncEvery: "0",
    preview: null,
    files: [],
    wanted: [],
    error: "",
    login: "", // "needed" or "refused" if a login may solve the error
    listingSince: null,
  }),
  created() {
    this.subscriptions = [onMessage("folder_listed", this.show), onMessage("folder_login", this.list)];
    if (this.automatic) this.list();
  },
  beforeUnmount() {
    for (const stop of this.subscriptions) stop();
    clearTimeout(this.timer);
    this.$emit("preview", {}); // A preview without a folder cancels the running listing.
  },
  computed: {
    query: ({ fields, values }) => JSON.stringify([fields, PREVIEWED.map((name) => values[name])]),
    isHubFile: ({ preview }) => !!preview?.is_file,
    status() {
      if (this.listingSince !== null) return "listing";
      if (!this.preview || this.error) return "unlisted";
      if (!this.wanted.length) return "empty";
      return this.preview.group ? "known" : "new";
    },
    elapsed: ({ listingSince }) => (state.now - listingSince >= 2 ? format.duration(state.now - listingSince) : ""),
    spaceWarning() {
      const { space_problem: problem, free } = this.preview;
      if (!problem || this.wanted.length === this.files.length) return translate(problem);
      const bytes = this.wanted.reduce((sum, number) => sum + this.files[number][2], 0);
      return bytes > free ? t("folder.no_space", { size: format.size(bytes), free: format.size(free) }) : "";
    },
  },
  watch: {
    query: "list",
    isHubFile: {
      immediate: true,
      handler(isHubFile) {
        this.$emit("hub-file", isHubFile);
      },
    },
    // Without an interval, its checkbox "replace" is hidden. Uncheck it, so that no files are replaced unnoticed.
    syncEvery(seconds) {
      if (seconds === "0") this.fields.replace = false;
    },
    status: {
      immediate: true,
      handler(status) {
        this.$emit("status", status);
      },
    },
  },
  methods: {
    t,
    url,
    size: format.size,
    request() {
      const { fields, link, preview, wanted, syncEvery, isHubFile } = this;
      return { ...fields, url: link.url, listing: preview?.listing, wanted, sync_every: syncEvery, is_file: isHubFile };
    },
    // Ask the server for the folder's files, after a short delay in which the user may type on.
    list() {
      lastRequest += 1;
      this.requestNumber = lastRequest;
      this.listingSince = state.now;
      this.error = "";
      clearTimeout(this.timer);
      const values = Object.fromEntries(PREVIEWED.map((name) => [name, this.values[name]]));
      const event = { folder: { ...this.request(), detect: this.detect }, values, request: lastRequest };
      this.timer = setTimeout(() => this.$emit("preview", event), LIST_DELAY_MS);
    },
    // Show the answer to the latest listing. Files that the user has unchecked stay unchecked.
    show({ request, error, code, login, files, patterns, preview }) {
      if (request !== this.requestNumber) return;
      this.listingSince = null;
      this.error = error || "";
      this.login = this.link.is_model ? "" : login; // A model has its own field for a token.
      if (code === "not_a_folder" && this.detect) this.$emit("file");
      else if (error ? !this.login : !files.length) this.$emit("failed");
      if (error) return;
      // Start with the patterns of an existing group.
      // Without them, it would get all the files that the user once left out.
      if (!this.preview && !this.fields.include && !this.fields.exclude) Object.assign(this.fields, patterns);
      const wanted = new Set(this.wanted);
      const unchecked = new Set(this.files.filter(([number]) => !wanted.has(number)).map(([, path]) => path));
      this.wanted = Object.freeze(files.filter(([, path]) => !unchecked.has(path)).map(([number]) => number));
      this.files = Object.freeze(files);
      this.preview = preview;
    },
  },
  template,
};
