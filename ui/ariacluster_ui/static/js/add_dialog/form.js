// The dialog for new downloads. Links are checked while the user types; torrent and Metalink files are uploaded at once.
// It opens when the user pastes or drops links or files anywhere on a page.
import { Icon, format, onMessage, queryParams, setQuery, state, t, url } from "ariacluster";
import { FolderPreview } from "ariacluster/add_dialog/folder.js";
import { FileChoice } from "ariacluster/controls/file_picker.js";

const LINK = /(?:^|[^a-z0-9])(?:(?:https?|s?ftp|hf|s3):\/\/|magnet:[?%]|(?:huggingface|hf)\.co\/)/i;
const LIST_FILE = /\.(txt|list)$/i;
const DOCUMENT_FILE = /\.(torrent|metalink|meta4)$/i;
const MAX_FILES = 20;
const MAX_TEXT = 400000;
const MAX_DRAFT = 100000;
const CHECK_DELAY_MS = 200;
const DRAFT_KEY = "ac-add"; // in localStorage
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
  headers: "",
  trusted_hosts: "",
  checksum: "",
  not_before: "",
  paused: false,
  choose_files: false,
};
const ALWAYS_VISIBLE = [null, undefined, "text", "name", "out", "include", "node", "priority", "paused"]; // fields outside "More options"
const PRIORITIES = ["low", "normal", "high", "urgent"];
const FOLDER_LABELS = { unlisted: "folder.list", known: "task.do.sync" }; // by the status of the preview
const DRAG_EVENTS = ["dragenter", "dragover", "dragleave", "drop"];

const isField = (element) => element?.closest?.("input, textarea, select, [contenteditable]");
// An idempotency key: a repeated click sends the same one, so the node adds nothing twice.
const newKey = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(12)), (byte) => byte.toString(16).padStart(2, "0")).join("");
const isPartial = (upload) => upload.wanted.length < upload.files.length;
const joinLines = (...texts) =>
  texts
    .map((text) => text.trim())
    .filter(Boolean)
    .join("\n");

// A group always has a target, so these are not hidden under "More options" for it.
const DeliveryFields = {
  props: { values: Object, field: String, nodes: Array },
  computed: { here: ({ nodes }) => nodes.find((node) => node.id === state.summary.node?.id) },
  methods: { t },
  template: `
<div class="ac-field-pair"><label class="ac-field"><span>{{ t('add.deliver_to') }}</span><select v-model="values.deliver_to" name="deliver_to" :aria-invalid="field === 'deliver_to' ? 'true' : null"><option value="">{{ t('add.deliver_to.same') }}</option><option v-if="here" value="here">{{ t('add.deliver_to.here', {node: here.name}) }}</option><option value="all">{{ t('add.deliver_to.all') }}</option><option v-for="n in nodes" :key="n.id" :value="n.id">{{ n.name }}</option></select><small>{{ t('add.deliver_to.help') }}</small></label>
  <label class="ac-field"><span>{{ t('add.copies') }}</span><select v-model="values.copies" name="copies"><option value="">{{ t('add.deliver_to.same') }}</option><option v-for="n in nodes.length" :key="n" :value="n">{{ n }}</option><option value="all">{{ t('add.deliver_to.all') }}</option></select><small>{{ t('add.copies.help') }}</small></label></div>`,
};

export default {
  components: { DeliveryFields, FileChoice, FolderPreview, Icon },
  props: { limits: Array },
  emits: ["check", "preview", "submit"],
  data: () => ({
    shown: false,
    dragging: false,
    text: "",
    files: [],
    values: { ...DEFAULTS },
    check: null,
    declared: null, // {url, isFolder}, if the user or the server has said what a link is; `task` has failed with it
    folderStatus: "",
    entered: false, // any web page can open `/?add=LINK`, which must not make the node request that link
    lacksSpace: false,
    request: 0,
    busy: false,
    error: "",
    field: null,
    added: 0,
    rejected: [],
    unlisted: 0,
    moreOptions: false,
    key: newKey(),
    priorities: PRIORITIES,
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
    // `/?add=LINK`: from bookmarks, magnet links, and phones that share a page. `/?add=` only opens the dialog.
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
    nodes() {
      return Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name));
    },
    uploads() {
      return this.files.filter((file) => file.token);
    },
    count() {
      return (this.check ? this.check.links + this.check.magnets : 0) + this.uploads.length;
    },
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
    offersName() {
      return !this.files.length && this.count > 0;
    },
    isGroup: ({ isFolder, offersName, values }) => isFolder || (offersName && !!values.name.trim()),
    // Torrents and Metalinks name their own files.
    offersFileName() {
      return this.count === 1 && this.check?.links === 1 && !this.isGroup && !DOCUMENT_FILE.test(this.text.trim());
    },
    canSubmit() {
      if (this.isFolder) return !["listing", "empty"].includes(this.folderStatus);
      return (this.text.trim() || this.count) && !this.uploads.some((file) => file.files.length && !file.wanted.length);
    },
    submitLabel() {
      if (this.isGroup && this.busy) return t("folder.adding");
      if (this.isFolder) return t(FOLDER_LABELS[this.folderStatus] || "folder.add");
      return this.count > 1 ? t("add.action_many", { n: this.count }) : t("add.action");
    },
    // Any link may lead to a torrent, so "More options" always has the choice.
    offersFileChoice() {
      if (this.isGroup) return false;
      return /magnet:|torrent/i.test(this.text) || this.moreOptions || this.values.choose_files;
    },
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
    size: format.size,
    async open(text = "") {
      if (!this.shown) {
        this.loadDraft();
        this.previousFocus = document.activeElement;
        this.shown = true;
        await this.$nextTick();
        this.$refs.dialog.showModal();
        this.$refs.text.focus();
      }
      if (text) this.text = joinLines(this.text, text);
      if (this.text && !this.check) this.checkText();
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
      if (message.request !== this.request) return;
      this.check = message;
      await this.$nextTick();
      const pending = this.pendingSubmit;
      this.pendingSubmit = null;
      if (pending?.request === this.request) this.submit(pending.force);
    },
    // -- the draft survives a reload, except for headers, which may contain passwords
    saveDraft() {
      const { headers, ...values } = this.values;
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
        this.values = { ...DEFAULTS, ...draft.values, headers: this.values.headers };
      } catch {
        // As above.
      }
    },
    reset() {
      this.text = "";
      this.files = [];
      this.check = null;
      this.declared = null;
      this.values = { ...DEFAULTS };
      this.key = newKey();
      this.saveDraft();
    },
    // -- paste, drop and file selection
    onPaste(event) {
      const files = [...(event.clipboardData?.files || [])];
      const text = event.clipboardData?.getData("text/plain") || "";
      if (files.length) this.open().then(() => this.addFiles(files));
      else if (!this.shown && !isField(event.target) && !document.querySelector("dialog[open]") && LINK.test(text))
        this.open(text);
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
    isPartial,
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
        // Only the check tells whether the link may be a folder.
        this.pendingSubmit = { request: this.request, force };
        this.checkText();
      } else if (this.isFolder && this.folderStatus === "unlisted") this.$refs.folder.list();
      else if (!this.isFolder || this.canSubmit) this.send(force);
    },
    send(force) {
      this.busy = true;
      this.clearResult();
      const values = { ...this.values, [this.isGroup ? "checksum" : "name"]: "" }; // that field is hidden
      if (!this.offersFileName) values.out = "";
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
  template: `
<div class="ac-adder">
<div v-if="dragging" class="ac-drop-overlay" aria-hidden="true"><div><Icon name="file-up"/><b>{{ t('add.drop') }}</b></div></div>
<dialog v-if="shown" ref="dialog" class="ac-dialog ac-add-dialog" :aria-label="t('add.title')" @cancel.prevent="close" @pointerdown="closeIfOutside" @keydown="onKey">
  <form method="dialog" @submit.prevent="submit()">
    <header><h2>{{ t('add.title') }}</h2><button type="button" class="ac-icon-button" :aria-label="t('close')" @click="close"><Icon name="x"/></button></header>
    <div class="ac-dialog-body">
      <label class="ac-field"><span>{{ t('add.links') }}</span>
        <textarea ref="text" v-model="text" name="text" :aria-invalid="field === 'text' ? 'true' : null" :rows="isFolder ? 2 : 6" @input="entered = true" class="ac-mono" spellcheck="false" autocomplete="off" autocapitalize="off" :placeholder="t('add.placeholder')" aria-describedby="ac-add-count"></textarea></label>
      <div v-show="!isFolder" id="ac-add-count" class="ac-add-count" aria-live="polite">
        <template v-if="check && text.trim()"><span v-if="check.links" class="ac-pill ac-tone-ok">{{ t('add.n_links', {n: check.links}) }}</span>
          <span v-if="check.magnets" class="ac-pill ac-tone-seeding">{{ t('add.n_magnets', {n: check.magnets}) }}</span>
          <span v-if="check.invalid" class="ac-pill ac-tone-error">{{ t('add.n_invalid', {n: check.invalid}) }}</span></template>
        <small v-else class="ac-faint">{{ t('add.help') }}</small></div>
      <ul v-if="check && check.lines.length && text.trim()" class="ac-add-invalid" tabindex="0" :aria-label="t('add.n_invalid', {n: check.invalid})"><li v-for="w in check.lines" :key="w.line"><span class="ac-num">{{ w.line }}</span><bdi class="ac-mono ac-truncate" :title="w.text">{{ w.text }}</bdi><small>{{ w.reason }}</small></li></ul>
      <label v-if="link && !link.is_folder" class="ac-check"><input type="checkbox" v-model="isFolder" name="is_folder"><span>{{ t('folder.declare') }}</span></label>
      <FolderPreview v-if="isFolder" ref="folder" :key="link.url" :link="link" :values="values" :detect="!declaration && !link.is_folder" :automatic="entered || !!declaration" @preview="$emit('preview', $event)" @status="folderStatus = $event" @file="isFolder = false" @leave="close"/>
      <label v-if="offersFileChoice" class="ac-check"><input type="checkbox" v-model="values.choose_files" name="choose_files"><span>{{ t('add.choose_first') }}<small class="ac-muted">{{ t('add.choose_first_help') }}</small></span></label>
      <label v-if="!isGroup" class="ac-drop"><Icon name="file-up"/><span>{{ t('add.files') }} <u>{{ t('add.choose_files') }}</u></span><input type="file" multiple accept=".torrent,.metalink,.meta4,.txt" class="ac-visually-hidden" @change="selectFiles"></label>
      <ul v-if="files.length" class="ac-add-files"><li v-for="(f, i) in files" :key="i"><Icon :name="f.kind === 'torrent' ? 'magnet' : 'file-down'"/><bdi class="ac-truncate">{{ f.name }}</bdi><small v-if="f.error" class="ac-danger">{{ f.error }}</small><small v-else class="ac-faint">{{ f.token ? (f.size ? size(isPartial(f) ? wantedSize(f) : f.size) : t('kind.' + f.kind)) : t('add.uploading') }}</small><button type="button" class="ac-icon-button" :aria-label="t('add.discard_file', {name: f.name})" @click="files.splice(i, 1)"><Icon name="x"/></button>
        <details v-if="f.files.length"><summary>{{ t('add.torrent_files', {wanted: f.wanted.length, n: f.files.length}) }}</summary>
          <FileChoice :files="f.files" v-model="f.wanted"/></details></li></ul>
      <label v-if="offersFileName" class="ac-field"><span>{{ t('add.file_name') }}</span><input v-model="values.out" name="out" :aria-invalid="field === 'out' ? 'true' : null" :placeholder="t('add.file_name_default')" autocomplete="off" autocapitalize="off" spellcheck="false"></label>
      <label v-if="offersName" class="ac-field"><span>{{ t('add.group_name') }}</span><input v-model="values.name" name="name" :aria-invalid="field === 'name' ? 'true' : null" autocomplete="off" spellcheck="false"><small>{{ t(isFolder ? 'folder.name_help' : 'add.group_name_help') }}</small></label>
      <DeliveryFields v-if="isGroup" v-bind="{values, field, nodes}"/>
      <div class="ac-field-pair"><label class="ac-field"><span>{{ t('add.node') }}</span><select v-model="values.node" name="node" :aria-invalid="field === 'node' ? 'true' : null"><option value="">{{ t('add.any_node') }}</option><option v-for="n in nodes" :key="n.id" :value="n.id">{{ n.name }}</option></select></label>
        <label class="ac-field"><span>{{ t('task.priority') }}</span><select v-model="values.priority" name="priority"><option v-for="p in priorities" :key="p" :value="p">{{ t('priority.' + p) }}</option></select></label></div>
      <button type="button" class="ac-add-more-options" :aria-expanded="moreOptions ? 'true' : 'false'" @click="moreOptions = !moreOptions"><Icon :name="moreOptions ? 'chevron-down' : 'chevron-right'"/>{{ t('add.more_options') }}</button>
      <template v-if="moreOptions">
        <DeliveryFields v-if="!isGroup" v-bind="{values, field, nodes}"/>
        <div class="ac-field-pair"><label class="ac-field"><span>{{ t('add.tags') }}</span><input v-model="values.tags" name="tags" :aria-invalid="field === 'tags' ? 'true' : null" placeholder="gpu=yes" autocomplete="off" spellcheck="false"><small>{{ t('add.tags_help') }}</small></label>
          <label class="ac-field"><span>{{ t('add.prefer') }}</span><input v-model="values.prefer_tags" name="prefer_tags" :aria-invalid="field === 'prefer_tags' ? 'true' : null" placeholder="disk=ssd" autocomplete="off" spellcheck="false"><small>{{ t('add.prefer_help') }}</small></label></div>
        <div class="ac-field-pair"><label class="ac-field"><span>{{ t('add.dir') }}</span><input v-model="values.dir" name="dir" :aria-invalid="field === 'dir' ? 'true' : null" placeholder="isos/debian" autocomplete="off" spellcheck="false"><small>{{ t('add.dir_help') }}</small></label>
          <label class="ac-field"><span>{{ t('add.not_before') }}</span><input v-model="values.not_before" name="not_before" :aria-invalid="field === 'not_before' ? 'true' : null" type="datetime-local"><small>{{ t('add.not_before_help') }}</small></label></div>
        <div class="ac-field-pair"><label v-for="name in limits" :key="name" class="ac-field"><span>{{ t('option.' + name) }}</span><input v-model="values[name]" :name="name" :aria-invalid="field === name ? 'true' : null" autocomplete="off"><small>{{ t('option.' + name + '.help') }}</small></label></div>
        <label v-if="!isGroup" class="ac-field"><span>{{ t('add.checksum') }}</span><input v-model="values.checksum" name="checksum" :aria-invalid="field === 'checksum' ? 'true' : null" placeholder="sha-256=…" class="ac-mono" autocomplete="off" spellcheck="false"><small>{{ t('add.checksum_help') }}</small></label>
        <label class="ac-field"><span>{{ t('add.headers') }}</span><textarea v-model="values.headers" name="headers" :aria-invalid="field === 'headers' ? 'true' : null" rows="2" class="ac-mono" placeholder="Cookie: …" autocomplete="off" spellcheck="false"></textarea><small>{{ t('add.headers_help') }}</small></label>
        <label class="ac-field"><span>{{ t('task.trust.hosts') }}</span><input v-model="values.trusted_hosts" name="options.trusted-hosts" :aria-invalid="field === 'options.trusted-hosts' ? 'true' : null" autocomplete="off" autocapitalize="off" spellcheck="false"><small>{{ t('add.trusted_hosts_help') }}</small></label>
      </template>
      <span v-if="rejected.length && added" class="ac-pill ac-tone-ok ac-add-added"><Icon name="check"/>{{ t('add.done', {n: added}) }}</span>
      <div v-if="rejected.length" ref="rejected" class="ac-add-rejected" role="alert"><b>{{ t('add.rejected', {n: rejected.length + unlisted}) }}</b>
        <ul><li v-for="(row, i) in rejected" :key="i"><bdi class="ac-mono ac-truncate" :title="row.text">{{ row.text }}</bdi><small>{{ row.reason }} <a v-if="row.task" :href="url('/downloads/' + row.task)" @click="close">{{ t('add.show_existing') }}</a></small></li></ul>
        <button v-if="hasDuplicates" type="button" class="ac-button" :disabled="busy" @click="submit(true)"><Icon name="copy"/>{{ t('add.anyway') }}</button></div>
    </div>
    <footer><p v-if="error" class="ac-form-error ac-add-error" role="alert"><Icon name="circle-alert"/><span>{{ error }}</span></p>
      <label class="ac-check"><input type="checkbox" v-model="values.paused" name="paused"><span>{{ t('add.paused') }}</span></label>
      <button type="button" class="ac-button ac-subtle" @click="close">{{ t('cancel') }}</button>
      <button v-if="lacksSpace" type="button" class="ac-button" @click="submit(true)">{{ t('add.anyway') }}</button>
      <button type="submit" class="ac-button ac-primary" :disabled="busy || !canSubmit"><Icon name="download"/>{{ submitLabel }}</button></footer>
  </form>
</dialog>
</div>`,
};
