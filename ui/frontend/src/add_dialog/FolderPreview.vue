<script>
// The part of the dialog for new downloads that previews a folder or model: its files with checkboxes, patterns, the
// token, and where the files go. It also previews a single file on Hugging Face, which may need a token and have parts.
// Each link gets a new instance, so that a token for one server never reaches another. For the same reason, the address
// of a model's server is used only once the user leaves its field: half of an address may be somebody else's.
import { Icon, format, onMessage, state, t, translate, url } from "@/index.js";
import FileChoice from "@/controls/FileChoice.vue";
import GroupChanges from "@/controls/GroupChanges.vue";

const LIST_DELAY_MS = 500;
// The fields of the dialog whose values change a preview.
const PREVIEWED = ["name", "out", "checksum", "dir", "node", "deliver_to", "copies", "headers", "trusted_hosts"];

let lastRequest = 0;

export default {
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
};
</script>

<template>
  <div v-show="status === 'listing' || error || preview" class="ac-folder">
    <p v-if="status === 'listing'" class="ac-folder-status">
      <progress :aria-label="t('folder.listing')"></progress>
      <span role="status">{{ t("folder.listing") }}</span>
      <small class="ac-muted ac-num">{{ elapsed }}</small>
    </p>
    <p v-else-if="error" class="ac-form-error" role="alert">
      <Icon name="circle-alert" />
      <span>{{ error }}</span>
    </p>
    <p v-else-if="preview" class="ac-folder-status">
      <Icon name="folder" />
      <b>{{ t("folder.target", { folder: preview.folder, node: preview.keepers }) }}</b>
      <small v-if="preview.free !== null" class="ac-muted ac-num">
        {{ t("folder.free", { size: size(preview.free) }) }}
      </small>
    </p>
    <button
      v-if="error && login"
      type="button"
      class="ac-button"
      @click="$emit('login', { url: link.url, renews: login === 'refused' })"
    >
      <Icon name="log-in" />{{ t("task.do.log_in") }}
    </button>
    <template v-if="preview && !error">
      <p v-if="preview.stored_note" class="ac-warning" role="status">{{ preview.stored_note }}</p>
      <template v-if="preview.group">
        <p>
          {{ t("folder.known") }}
          <a :href="url('/downloads/' + preview.group)" @click="$emit('leave')">{{ t("add.show_existing") }}</a>
        </p>
        <GroupChanges :rows="preview.changes" />
        <label v-if="preview.changed && syncEvery === '0'" class="ac-check">
          <input type="checkbox" v-model="fields.replace" />
          <span>{{ t("folder.replace", { n: preview.changed }) }}</span>
        </label>
      </template>
      <GroupChanges v-else-if="preview.changes.length" :rows="preview.changes" />
      <p v-if="spaceWarning" class="ac-warning" role="alert">{{ spaceWarning }}</p>
      <FileChoice v-if="files.length" :files="files" v-model="wanted" whole-paths />
      <p v-else class="ac-warning">{{ t("group.nothing_selected", { total: preview.excluded }) }}</p>
      <small v-if="files.length && preview.excluded" class="ac-muted">
        {{ t("folder.excluded", { n: preview.excluded }) }}
      </small>
    </template>
    <Teleport v-if="optionsElement" :to="optionsElement">
      <div v-if="!isHubFile" class="ac-field-pair">
        <label v-for="name in ['include', 'exclude']" :key="name" class="ac-field">
          <span>{{ t("folder.patterns." + name) }}</span>
          <textarea
            v-model="fields[name]"
            :name="name"
            :rows="Math.min(4, fields[name].split('\n').length)"
            autocomplete="off"
            autocapitalize="off"
            spellcheck="false"
          ></textarea>
          <small>{{ t("folder.patterns." + name + "_help") }}</small>
        </label>
      </div>
      <label v-if="preview && !isHubFile" class="ac-field">
        <span>{{ t("sync.every") }}</span>
        <select v-model="syncEvery" name="sync_every">
          <option v-for="(label, seconds) in preview.intervals" :key="seconds" :value="seconds">
            {{ preview.group && seconds === "0" ? t("tasks.edit.keep") : label }}
          </option>
        </select>
      </label>
      <label v-if="syncEvery !== '0'" class="ac-check">
        <input type="checkbox" v-model="fields.replace" name="sync_replaces" />
        <span>{{ t("sync.replaces") }}<small class="ac-muted">{{ t("sync.help") }}</small></span>
      </label>
      <label v-if="link.is_model" class="ac-field">
        <span>{{ t("folder.token") }}</span>
        <input v-model="fields.token" type="password" name="token" autocomplete="new-password" />
        <small>{{ t("folder.token_help") }}</small>
      </label>
      <label v-if="link.is_model" class="ac-field">
        <span>{{ t("folder.hub") }}</span>
        <input
          v-model.lazy="fields.hub"
          name="hub"
          inputmode="url"
          autocomplete="off"
          autocapitalize="off"
          spellcheck="false"
        />
        <small>{{ t("folder.hub_help") }}</small>
      </label>
    </Teleport>
  </div>
</template>
