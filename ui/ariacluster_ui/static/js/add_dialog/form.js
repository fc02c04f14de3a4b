// The dialog for new downloads.
// Links are checked while the user types; torrent and Metalink files are uploaded at once.
// It opens when the user pastes or drops links or files anywhere on a page.
import { Icon, format, nodeName, onMessage, queryParams, setQuery, state, t, url } from "ariacluster";
import { FolderPreview } from "ariacluster/add_dialog/folder.js";
import { MoreOptions } from "ariacluster/add_dialog/more_options.js";
import { FileChoice } from "ariacluster/controls/file_picker.js";
import { SaveTo, targetName } from "ariacluster/controls/save_to.js";
import template from "ariacluster/add_dialog/form.vue";

const LINK = /(?:^|[^a-z0-9])(?:(?:https?|s?ftp|hf|s3):\/\/|magnet:[?%]|(?:huggingface|hf)\.co\/)/i;
const LIST_FILE = /\.(txt|list)$/i;
const DOCUMENT_FILE = /\.(torrent|metalink|meta4)$/i;
const MAX_FILES = 20;
const MAX_TEXT = 400000;
const MAX_DRAFT = 100000; // the most characters of the text that survive a reload
const CHECK_DELAY_MS = 200;
const DRAFT_KEY = "ac-add"; // the key of the unsent form in localStorage
const DEFAULTS = {
  name: "",
  out: "",
  node: "",
  deliver_to: "",
  copies: "",
  tags: "",
  prefer_tags: "",
  dir: "",
  priority: "normal",
  user: "",
  password: "",
  headers: "",
  trusted_hosts: "",
  checksum: "",
  not_before: "",
  paused: false,
  choose_files: false,
  check_existing: false,
};
const ALWAYS_VISIBLE = [null, undefined, "text", "deliver_to", "dir"]; // the fields outside "More options"
// The label of the submit button, by the status of the folder's preview.
const FOLDER_LABELS = { unlisted: "folder.list", known: "task.do.sync" };
const DRAG_EVENTS = ["dragenter", "dragover", "dragleave", "drop"];

const isField = (element) => element?.closest?.("input, textarea, select, [contenteditable]");
// Return a new idempotency key. A repeated click sends the same key, so the node adds nothing twice.
const newKey = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(12)), (byte) => byte.toString(16).padStart(2, "0")).join("");
// Whether the user has unchecked some files of an uploaded torrent.
const isPartial = (upload) => upload.wanted.length < upload.files.length;
const joinLines = (...texts) =>
  texts
    .map((text) => text.trim())
    .filter(Boolean)
    .join("\n");

export default {
  components: { FileChoice, FolderPreview, Icon, MoreOptions, SaveTo },
  props: { limits: Array },
  emits: ["check", "preview", "login", "submit"],
  data: () => ({
    shown: false,
    dragging: false,
    text: "",
    files: [],
    values: { ...DEFAULTS },
    check: null, // the server's latest answer about the text
    // {url, isFolder} once the user or the server has said whether a link is a folder. If the link has failed as a
    // single file, `task` is the id of that download.
    declared: null,
    folderStatus: "",
    previewsHubFile: false, // whether the latest preview has found a single file on Hugging Face instead of a folder
    // Whether the user has typed, pasted or dropped the text. Only then is a folder listed without a click: any web
    // page can open `/?add=LINK`, which must not make the node request that link.
    entered: false,
    lacksSpace: false,
    request: 0, // counts the changes of the text, so that an outdated check is recognized
    busy: false,
    error: "",
    field: null,
    added: 0,
    rejected: [],
    unlisted: 0,
    moreOptions: false,
    key: newKey(),
    folderOptions: null, // the element under "More options" for the fields of a folder
    defaults: null, // where the cluster's settings save new downloads
  }),
  created() {
    const subscriptions = [
      onMessage("open_add_dialog", ({ folder }) => (folder ? this.openFolder(folder) : this.open())),
      onMessage("links_checked", this.showCheck),
      onMessage("add_result", this.showResult),
    ];
    this.unsubscribe = () => subscriptions.forEach((stop) => stop());
  },
  mounted() {
    addEventListener("paste", this.onPaste);
    for (const name of DRAG_EVENTS) addEventListener(name, this.onDrag);
    // Bookmarklets, magnet links and phones that share a page open `/?add=LINK`. `/?add=` only opens the dialog.
    const shared = [...new Set(queryParams().getAll("add"))].filter((text) => LINK.test(text));
    if (queryParams().has("add")) {
      this.open(joinLines(...shared));
      setQuery({ add: null });
    }
  },
  unmounted() {
    this.unsubscribe();
    removeEventListener("paste", this.onPaste);
    for (const name of DRAG_EVENTS) removeEventListener(name, this.onDrag);
  },
  computed: {
    uploads() {
      return this.files.filter((file) => file.token);
    },
    count() {
      return (this.check ? this.check.links + this.check.magnets : 0) + this.uploads.length;
    },
    // The server's description of the text if that is a single link, and no files were dropped.
    link: ({ check, files }) => (files.length ? null : check?.only_link),
    declaration: ({ declared, link }) => (declared?.url === link?.url ? declared : null),
    isFolder: {
      get() {
        return !!this.link && (this.declaration?.isFolder ?? this.link.may_be_folder);
      },
      set(isFolder) {
        this.declared = { url: this.link.url, isFolder };
      },
    },
    isHubFile: ({ isFolder, previewsHubFile }) => isFolder && previewsHubFile,
    offersName() {
      return !this.files.length && !this.isHubFile && (this.count > 1 || this.isFolder);
    },
    isGroup: ({ isFolder, offersName, values }) => isFolder || (offersName && !!values.name.trim()),
    // Only a single link can be given a file name. Torrents and Metalinks name their own files.
    offersFileName() {
      if (this.isHubFile) return true;
      return this.count === 1 && this.check?.links === 1 && !this.isGroup && !DOCUMENT_FILE.test(this.text.trim());
    },
    canSubmit() {
      if (this.isFolder) return !["listing", "empty"].includes(this.folderStatus);
      return (this.text.trim() || this.count) && !this.uploads.some((file) => file.files.length && !file.wanted.length);
    },
    submitLabel() {
      if (this.isGroup && this.busy) return t("folder.adding");
      if (this.isHubFile && this.folderStatus !== "unlisted") return t("add.action");
      if (this.isFolder) return t(FOLDER_LABELS[this.folderStatus] || "folder.add");
      return this.count > 1 ? t("add.action_many", { n: this.count }) : t("add.action");
    },
    linksTorrent: ({ text, isGroup }) => !isGroup && /magnet:|torrent/i.test(text),
    // Which optional fields under "More options" are useful for these downloads, by name.
    offered() {
      const nodes = Object.values(state.nodes);
      const isTorrent = this.linksTorrent || this.uploads.some((file) => file.kind === "torrent");
      return {
        name: this.offersName,
        out: this.offersFileName,
        checksum: this.offersFileName,
        nodes: nodes.length > 1,
        tags: this.defaults?.has_rules || nodes.some((node) => node.tags.length),
        seeding: isTorrent,
        login: !this.isFolder, // The preview of a folder asks for a login if it needs one.
        trusted_hosts: !!(this.values.headers || this.values.user) || /:\/\/[^/\s]*@/.test(this.text),
      };
    },
    // The label for where the files go if the user chooses nothing.
    // It is empty if they stay on whichever node downloads them.
    defaultTarget({ defaults, values }) {
      if (!defaults) return "…";
      if (defaults.has_rules && (values.tags || values.prefer_tags)) return t("add.by_rules");
      if (defaults.deliver_to) return targetName(defaults.deliver_to);
      if (values.node) return nodeName(values.node);
      return this.isGroup || Object.keys(state.nodes).length === 1 ? state.summary.node?.name : "";
    },
    hasUnreachable: ({ rejected }) => rejected.some((row) => row.code === "out_of_reach"),
    hasDuplicates() {
      return this.rejected.some((row) => row.code === "duplicate");
    },
  },
  watch: {
    text() {
      this.request += 1;
      if (this.lacksSpace) this.clearResult();
      clearTimeout(this.timer);
      this.timer = setTimeout(this.checkText, CHECK_DELAY_MS);
      this.saveDraft();
    },
    values: {
      deep: true,
      handler() {
        this.saveDraft();
      },
    },
  },
  methods: {
    t,
    url,
    async open(text = "") {
      if (!this.shown) {
        this.loadDraft();
        this.previousFocus = document.activeElement;
        this.shown = true;
        await this.$nextTick();
        this.folderOptions = this.$refs.folderOptions;
        this.$refs.dialog.showModal();
        this.$refs.text.focus();
      }
      if (text) this.text = joinLines(this.text, text);
      this.checkText(); // The answer also says where the settings save downloads.
    },
    async openFolder({ url: link, task, values }) {
      await this.open();
      this.reset();
      this.text = link;
      this.declared = { url: link, isFolder: true, task };
      Object.assign(this.values, values);
      this.checkText();
    },
    close() {
      this.pendingSubmit = null;
      this.shown = false;
      this.folderOptions = null;
      this.clearResult();
      this.previousFocus?.focus?.();
    },
    closeIfOutside(event) {
      if (event.target === this.$refs.dialog && !this.text && !this.files.length) this.close();
    },
    checkText() {
      if (this.shown) this.$emit("check", { request: this.request, text: this.text });
    },
    async showCheck(message) {
      this.defaults = message.defaults;
      if (message.request !== this.request) return;
      this.check = message;
      await this.$nextTick();
      const pending = this.pendingSubmit;
      this.pendingSubmit = null;
      if (pending?.request === this.request) this.submit(pending.force);
    },
    // -- the draft survives a reload, except for the login, and for headers, which may contain one
    saveDraft() {
      const { user, password, headers, ...values } = this.values;
      const changed = Object.entries(values).some(([name, value]) => value !== DEFAULTS[name]);
      try {
        if (this.text || changed)
          localStorage.setItem(DRAFT_KEY, JSON.stringify({ text: this.text.slice(0, MAX_DRAFT), values }));
        else localStorage.removeItem(DRAFT_KEY);
      } catch {
        // Without storage, there are no drafts.
      }
    },
    loadDraft() {
      if (this.text) return;
      try {
        const draft = JSON.parse(localStorage.getItem(DRAFT_KEY) || "null");
        if (!draft) return;
        this.text = draft.text || "";
        const { user, password, headers } = this.values;
        this.values = { ...DEFAULTS, ...draft.values, user, password, headers };
        const isChanged = (name) => (this.values[name] ?? "") !== (DEFAULTS[name] ?? "");
        this.moreOptions ||= Object.keys(this.values).some((name) => !ALWAYS_VISIBLE.includes(name) && isChanged(name));
      } catch {
        // Without storage, there are no drafts.
      }
    },
    reset() {
      this.text = "";
      this.files = [];
      this.check = null;
      this.declared = null;
      this.values = { ...DEFAULTS };
      this.moreOptions = false;
      this.key = newKey();
      this.saveDraft();
    },
    // -- paste, drop and file selection
    onPaste(event) {
      const files = [...(event.clipboardData?.files || [])];
      const text = event.clipboardData?.getData("text/plain") || "";
      const isOnPage = !this.shown && !isField(event.target) && !document.querySelector("dialog[open]");
      if (files.length) this.open().then(() => this.addFiles(files));
      else if (isOnPage && LINK.test(text)) this.open(text);
      else return;
      this.entered = true;
      event.preventDefault();
    },
    onDrag(event) {
      const types = [...(event.dataTransfer?.types || [])];
      const hasFiles = types.includes("Files");
      if (!hasFiles && !types.includes("text/uri-list") && !types.includes("text/plain")) return;
      if (!hasFiles && isField(event.target)) return;
      event.preventDefault();
      this.dragging = event.type === "dragleave" ? !!event.relatedTarget : event.type !== "drop";
      if (event.type !== "drop") return;
      this.entered = true;
      const files = [...event.dataTransfer.files];
      const text = event.dataTransfer.getData("text/uri-list") || event.dataTransfer.getData("text/plain");
      if (files.length) this.open().then(() => this.addFiles(files));
      else if (LINK.test(text)) this.open(text);
    },
    selectFiles(event) {
      this.addFiles([...event.target.files]);
      event.target.value = "";
    },
    async addFiles(files) {
      for (const file of files.slice(0, MAX_FILES)) {
        if (LIST_FILE.test(file.name) || (file.type.startsWith("text/plain") && !DOCUMENT_FILE.test(file.name))) {
          this.text = joinLines(this.text, await file.slice(0, MAX_TEXT).text());
        } else {
          await this.upload(file);
        }
      }
    },
    // The text beside a dropped file: the size of what will be downloaded, or else its kind.
    uploadText(upload) {
      if (!upload.token) return t("add.uploading");
      if (!upload.size) return t(`kind.${upload.kind}`);
      return format.size(isPartial(upload) ? this.wantedSize(upload) : upload.size);
    },
    wantedSize(upload) {
      const wanted = new Set(upload.wanted);
      return upload.files.reduce((sum, [number, , length]) => sum + (wanted.has(number) ? length : 0), 0);
    },
    async upload(file) {
      this.files.push({ name: file.name, token: null, size: 0, kind: "", error: "", files: [], wanted: [] });
      const row = this.files.at(-1);
      try {
        const response = await fetch(url("/ui/uploads"), {
          method: "POST",
          body: file,
          headers: { "Content-Type": "application/octet-stream" },
        });
        const result = await response.json();
        if (response.ok) Object.assign(row, result, { wanted: result.files.map(([number]) => number) });
        else row.error = result.detail;
      } catch {
        row.error = t("add.upload_failed");
      }
    },
    // -- submit and result
    submit(force = false) {
      if (this.busy) return;
      if (this.text && this.check?.request !== this.request) {
        // Wait for the server's check of the text, because only that tells whether the link may be a folder.
        this.pendingSubmit = { request: this.request, force };
        this.checkText();
      } else if (this.isFolder && this.folderStatus === "unlisted") this.$refs.folder.list();
      else if (!this.isFolder || this.canSubmit) this.send(force);
    },
    // Add a download again whose existing files are on an offline node. If the chosen target is offline too, save it on
    // this node, so that it doesn't have to wait.
    downloadAgain() {
      const chosen = Object.values(state.nodes).find((node) => node.name === nodeName(this.values.deliver_to));
      if (!chosen || chosen.status === "offline") this.values.deliver_to = state.summary.node.id;
      this.values.node = "";
      this.send(this.isHubFile || !this.isGroup);
    },
    send(force) {
      this.busy = true;
      this.clearResult();
      const values = { ...this.values };
      for (const name of ["name", "out", "checksum"]) if (!this.offered[name]) values[name] = "";
      if (!this.offered.login) values.user = values.password = "";
      if (values.not_before) values.not_before = new Date(values.not_before).toISOString();
      if (force) this.key = newKey();
      this.$emit("submit", {
        text: this.text,
        files: this.uploads.map((file) => file.token),
        selections: Object.fromEntries(this.uploads.filter(isPartial).map((file) => [file.token, file.wanted])),
        folder: this.$refs.folder?.request(),
        failed_task: this.declaration?.task,
        values,
        force,
        key: this.key,
      });
    },
    clearResult() {
      this.error = "";
      this.field = null;
      this.lacksSpace = false;
      this.rejected = [];
    },
    showResult(message) {
      this.busy = false;
      if (message.error) {
        this.error = message.error;
        this.field = message.field;
        this.lacksSpace = message.code === "not_enough_space";
        this.key = newKey();
        this.focusField();
      } else if (!message.rejected.length) {
        this.reset();
        this.close();
      } else {
        // Rejected links stay in the dialog, so that the user can correct them.
        const names = new Set(message.rejected.map((row) => row.text));
        this.key = newKey();
        this.text = message.text;
        this.files = this.files.filter((file) => !file.token || names.has(file.name));
        this.added = message.added;
        this.rejected = message.rejected;
        this.unlisted = message.unlisted;
        this.$nextTick(() => this.$refs.rejected?.scrollIntoView({ block: "nearest" }));
      }
    },
    async focusField() {
      if (!ALWAYS_VISIBLE.includes(this.field)) this.moreOptions = true;
      await this.$nextTick();
      const field = this.$refs.dialog?.querySelector(`[name="${CSS.escape(this.field || "")}"]`);
      field?.scrollIntoView({ block: "center" });
      field?.focus({ preventScroll: true });
    },
    onKey(event) {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        this.submit();
      }
    },
  },
  template,
};
