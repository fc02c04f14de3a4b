<script>
// The dialog for new downloads.
// Links are checked while the user types; torrent and Metalink files are uploaded at once.
// It opens when the user pastes or drops links or files anywhere on a page.
import { Icon, format, nodeName, onMessage, queryParams, setQuery, showToast, state, t, url } from "@/index.js";
import { targetName } from "@/controls/save_to.js";
import FolderPreview from "@/add_dialog/FolderPreview.vue";
import MoreOptions from "@/add_dialog/MoreOptions.vue";
import { formMixin } from "@/controls/form.js";
import FieldNote from "@/controls/FieldNote.vue";
import FileChoice from "@/controls/FileChoice.vue";
import FormError from "@/controls/FormError.vue";
import Modal from "@/controls/Modal.vue";
import { abandon } from "@/requests.js";
import SaveTo from "@/controls/SaveTo.vue";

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
const ALWAYS_VISIBLE = ["text", "deliver_to", "dir"]; // the fields outside "More options"
// The fields that fit only some links, each with its error. A checksum must never be dropped without a word.
const ONLY_FOR = { name: "add.only_for_many", out: "add.only_for_one", checksum: "add.only_for_one" };
// The label of the submit button, by the status of the folder's preview.
const FOLDER_LABELS = { unlisted: "folder.list", known: "task.do.sync" };
const DRAG_EVENTS = ["dragenter", "dragover", "dragleave", "drop"];

const isField = (element) => element?.closest?.("input, textarea, select, [contenteditable]");
// Return a new idempotency key. If the answer is lost, the next try has the same key, so nothing is added twice.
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
  mixins: [formMixin],
  components: { FieldNote, FileChoice, FolderPreview, FormError, Icon, Modal, MoreOptions, SaveTo },
  props: { limits: Object },
  emits: ["check", "checkFirst", "preview", "login", "submit"],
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
    request: 0, // counts the changes of the text, so that an outdated check is recognized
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
    busy: ({ submission }) => submission.busy,
    lacksSpace: ({ submission }) => submission.error?.code === "not_enough_space",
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
      const isTorrent = this.linksTorrent || this.uploads.some((file) => file.kind === "torrent");
      return {
        name: this.offersName,
        out: this.offersFileName,
        checksum: this.offersFileName,
        nodes: Object.keys(state.nodes).length > 1,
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
    "submission.error"(error) {
      if (error?.field && !ALWAYS_VISIBLE.includes(error.field)) this.moreOptions = true;
    },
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
    // Open the dialog, with the draft of an earlier time unless the user brings a new `text` or `files`.
    async open(text = "", files = []) {
      if (!this.shown) {
        if (text || files.length) this.reset();
        else if (!this.text) this.loadDraft();
        this.shown = true;
        await this.$nextTick();
        this.folderOptions = this.$refs.folderOptions;
        this.$refs.text.focus();
        this.$refs.text.select(); // A pasted link replaces the draft, instead of continuing its last line.
      }
      if (text) this.text = joinLines(this.text, text);
      this.checkText(); // The answer also says where the settings save downloads.
      await this.addFiles(files);
    },
    async openFolder({ url: link, task, values }) {
      await this.open();
      this.reset();
      this.text = link;
      this.declared = { url: link, isFolder: true, task };
      Object.assign(this.values, values);
      this.checkText();
    },
    // Close the dialog, but keep the draft, because Escape is easily pressed by mistake.
    close() {
      abandon(this.submission);
      this.shown = false;
      this.folderOptions = null;
      this.clearResult();
    },
    discard() {
      this.close();
      this.reset();
    },
    checkText() {
      if (this.shown) this.$emit("check", { request: this.request, text: this.text });
    },
    showCheck(message) {
      this.defaults = message.defaults;
      if (message.request === this.request) this.check = message;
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
      try {
        const draft = JSON.parse(localStorage.getItem(DRAFT_KEY) || "null");
        if (!draft) return;
        this.text = draft.text || "";
        this.values = { ...DEFAULTS, ...draft.values };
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
      this.entered = false;
      this.values = { ...DEFAULTS };
      this.moreOptions = false;
      this.key = newKey();
      this.saveDraft();
    },
    // -- paste, drop and file selection
    onPaste(event) {
      const files = [...(event.clipboardData?.files || [])];
      const text = event.clipboardData?.getData("text/plain") || "";
      const isOnPage = !isField(event.target) && !state.modals.length;
      if (files.length) this.open("", files);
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
      if (files.length) this.open("", files);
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
      if (this.text && this.check?.request !== this.request) this.submitAfterCheck(force);
      else if (this.isFolder && this.folderStatus === "unlisted") this.$refs.folder.list();
      else if (!this.isFolder || this.canSubmit) this.send(force);
    },
    // Only the server's check of the text tells whether the link may be a folder.
    submitAfterCheck(force) {
      const { request, text } = this;
      this.$emit("checkFirst", { request, text }, this.submission, async ({ error }) => {
        await this.$nextTick();
        if (!error && request === this.request) this.submit(force);
      });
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
      this.clearResult();
      const values = { ...this.values };
      const field = Object.keys(ONLY_FOR).find((name) => values[name].trim() && !this.offered[name]);
      if (field) {
        this.submission.error = { field, text: t(ONLY_FOR[field]) };
        return;
      }
      if (!this.offered.login) values.user = values.password = "";
      if (values.not_before) values.not_before = new Date(values.not_before).toISOString();
      if (force) this.key = newKey();
      const form = {
        text: this.text,
        files: this.uploads.map((file) => file.token),
        selections: Object.fromEntries(this.uploads.filter(isPartial).map((file) => [file.token, file.wanted])),
        folder: this.$refs.folder?.request(),
        failed_task: this.declaration?.task,
        values,
        force,
        key: this.key,
      };
      this.$emit("submit", form, this.submission, (answer) => this.showAnswer(form, answer));
    },
    clearResult() {
      this.submission.error = null;
      this.rejected = [];
    },
    showAnswer(form, { result, error }) {
      if (error) {
        if (error.code) this.key = newKey(); // An error without a code is a lost connection.
        return;
      }
      // The user may have closed the dialog meanwhile, or begun another list.
      const isCurrent = form.key === this.key && form.text === this.text;
      const [firstRejected] = result.rejected;
      if (isCurrent && !firstRejected) this.discard();
      else if (isCurrent && this.shown) this.showRejected(result);
      else {
        this.key = newKey();
        const count = t("add.rejected", { n: result.rejected.length + result.unlisted });
        if (firstRejected) showToast({ text: `${count}: ${firstRejected.reason}`, tone: "error" });
      }
    },
    // Rejected links stay in the dialog, so that the user can correct them.
    showRejected({ text, added, rejected, unlisted }) {
      const names = new Set(rejected.map((row) => row.text));
      this.files = this.files.filter((file) => !file.token || names.has(file.name));
      Object.assign(this, { key: newKey(), text, added, rejected, unlisted });
      this.$nextTick(() => this.$refs.rejected?.scrollIntoView({ block: "nearest" }));
    },
    onKey(event) {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        this.submit();
      }
    },
  },
};
</script>

<template>
  <div class="ac-adder">
    <div v-if="dragging" class="ac-drop-overlay" aria-hidden="true">
      <div>
        <Icon name="file-up" />
        <b>{{ t("add.drop") }}</b>
      </div>
    </div>
    <Modal
      v-if="shown"
      class="ac-add-dialog"
      :heading="t('add.title')"
      :precious="!!text || files.length > 0"
      @close="close"
      @submit="submit()"
      @keydown="onKey"
    >
      <div class="ac-dialog-body">
        <label class="ac-field">
          <span>{{ t("add.links") }}</span>
          <textarea
            ref="text"
            v-model="text"
            name="text"
            :rows="isFolder ? 2 : 4"
            @input="entered = true"
            class="ac-mono"
            spellcheck="false"
            autocomplete="off"
            autocapitalize="off"
            :placeholder="t('add.placeholder')"
            aria-describedby="ac-add-count"
          ></textarea>
          <FieldNote name="text" />
        </label>
        <div v-show="!isFolder" id="ac-add-count" class="ac-add-count" aria-live="polite">
          <template v-if="check && text.trim()">
            <span v-if="check.links" class="ac-pill ac-tone-ok">{{ t("add.n_links", { n: check.links }) }}</span>
            <span v-if="check.magnets" class="ac-pill ac-tone-seeding">
              {{ t("add.n_magnets", { n: check.magnets }) }}
            </span>
            <span v-if="check.invalid" class="ac-pill ac-tone-error">
              {{ t("add.n_invalid", { n: check.invalid }) }}
            </span>
          </template>
          <small v-else class="ac-faint">{{ t("add.help") }}</small>
        </div>
        <ul
          v-if="check && check.lines.length && text.trim()"
          class="ac-add-invalid"
          tabindex="0"
          :aria-label="t('add.n_invalid', { n: check.invalid })"
        >
          <li v-for="invalid in check.lines" :key="invalid.line">
            <span class="ac-num">{{ invalid.line }}</span>
            <bdi class="ac-mono ac-truncate" :title="invalid.text">{{ invalid.text }}</bdi>
            <small>{{ invalid.reason }}</small>
          </li>
        </ul>
        <label v-if="link?.may_be_folder && !link.is_folder && !link.is_model" class="ac-check">
          <input type="checkbox" v-model="isFolder" name="is_folder" />
          <span>{{ t("folder.declare") }}</span>
        </label>
        <FolderPreview
          v-if="isFolder"
          ref="folder"
          :key="link.url"
          :link="link"
          :values="values"
          :detect="link.is_model || (!declaration && !link.is_folder)"
          :automatic="entered || !!declaration"
          @preview="$emit('preview', $event)"
          @login="$emit('login', $event)"
          @status="folderStatus = $event"
          :options-element="folderOptions"
          @failed="moreOptions = true"
          @file="isFolder = false"
          @hub-file="previewsHubFile = $event"
          @leave="close"
        />
        <label v-if="linksTorrent" class="ac-check">
          <input type="checkbox" v-model="values.choose_files" name="choose_files" />
          <span>{{ t("add.choose_first") }}<small class="ac-muted">{{ t("add.choose_first_help") }}</small></span>
        </label>
        <label v-if="!isGroup" class="ac-drop">
          <Icon name="file-up" />
          <span>{{ t("add.files") }} <u>{{ t("add.choose_files") }}</u></span>
          <input
            type="file"
            multiple
            accept=".torrent, .metalink, .meta4, .txt"
            class="ac-visually-hidden"
            @change="selectFiles"
          />
        </label>
        <ul v-if="files.length" class="ac-add-files">
          <li v-for="(file, i) in files" :key="i">
            <Icon :name="file.kind === 'torrent' ? 'magnet' : 'file-down'" />
            <bdi class="ac-truncate">{{ file.name }}</bdi>
            <small v-if="file.error" class="ac-danger">{{ file.error }}</small>
            <small v-else class="ac-faint">{{ uploadText(file) }}</small>
            <button
              type="button"
              class="ac-icon-button"
              :aria-label="t('add.discard_file', { name: file.name })"
              @click="files.splice(i, 1)"
            >
              <Icon name="x" />
            </button>
            <details v-if="file.files.length">
              <summary>{{ t("add.torrent_files", { wanted: file.wanted.length, n: file.files.length }) }}</summary>
              <FileChoice :files="file.files" v-model="file.wanted" />
            </details>
          </li>
        </ul>
        <div class="ac-field-pair">
          <label class="ac-field">
            <span>{{ t("save_to.label") }}</span>
            <SaveTo v-model="values.deliver_to" :empty-label="defaultTarget" /><FieldNote name="deliver_to" />
          </label>
          <label class="ac-field">
            <span>{{ t("add.dir") }}</span>
            <input
              v-model="values.dir"
              name="dir"
              :placeholder="t('task.folder_top')"
              autocomplete="off"
              spellcheck="false"
            /><FieldNote name="dir" />
          </label>
        </div>
        <button
          type="button"
          class="ac-add-more-options"
          :aria-expanded="moreOptions ? 'true' : 'false'"
          @click="moreOptions = !moreOptions"
        >
          <Icon :name="moreOptions ? 'chevron-down' : 'chevron-right'" />{{ t("add.more_options") }}
        </button>
        <div v-show="moreOptions" class="ac-add-options">
          <div ref="folderOptions" class="ac-folder-options"></div>
          <MoreOptions :values="values" :offered="offered" :limits="limits" :is-folder="isFolder && !isHubFile" />
          <label v-if="link && !link.may_be_folder && !link.is_folder" class="ac-check">
            <input type="checkbox" v-model="isFolder" name="is_folder" />
            <span>{{ t("folder.declare") }}</span>
          </label>
          <label v-if="!isGroup && !linksTorrent" class="ac-check">
            <input type="checkbox" v-model="values.choose_files" name="choose_files" />
            <span>{{ t("add.choose_if_torrent") }}</span>
          </label>
          <label v-if="offered.seeding || values.check_existing" class="ac-check">
            <input type="checkbox" v-model="values.check_existing" name="check_existing" />
            <span>{{ t("add.check_existing") }}</span>
          </label>
          <label class="ac-check">
            <input type="checkbox" v-model="values.paused" name="paused" />
            <span>{{ t("add.paused") }}</span>
          </label>
        </div>
        <span v-if="rejected.length && added" class="ac-pill ac-tone-ok ac-add-added">
          <Icon name="check" />{{ t("add.done", { n: added }) }}
        </span>
        <div v-if="rejected.length" ref="rejected" class="ac-add-rejected" role="alert">
          <b>{{ t("add.rejected", { n: rejected.length + unlisted }) }}</b>
          <ul>
            <li v-for="(row, i) in rejected" :key="i">
              <bdi class="ac-mono ac-truncate" :title="row.text">{{ row.text }}</bdi>
              <small>
                {{ row.reason }}
                <a v-if="row.task" :href="url('/downloads/' + row.task)" @click="close">
                  {{ t("add.show_existing") }}
                </a>
              </small>
            </li>
          </ul>
          <button v-if="hasUnreachable" type="button" class="ac-button" :disabled="busy" @click="downloadAgain">
            <Icon name="rotate-ccw" />{{ t("task.do.redownload") }}
          </button>
          <button v-else-if="hasDuplicates" type="button" class="ac-button" :disabled="busy" @click="submit(true)">
            <Icon name="copy" />{{ t("add.anyway") }}
          </button>
        </div>
      </div>
      <footer>
        <FormError class="ac-add-error" />
        <button type="button" class="ac-button ac-subtle" @click="discard">{{ t("cancel") }}</button>
        <button v-if="lacksSpace" type="button" class="ac-button" @click="submit(true)">{{ t("add.anyway") }}</button>
        <button type="submit" class="ac-button ac-primary" :disabled="busy || !canSubmit">
          <Icon name="download" />{{ submitLabel }}
        </button>
      </footer>
    </Modal>
  </div>
</template>
