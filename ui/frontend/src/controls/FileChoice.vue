<script>
// A tree of checkboxes for the files of a torrent or a folder.
// The model value is the list of the checked files' numbers.
// Each of the `files` is [number, path, bytes].
// A folder's preview adds two counts; see `Choice` in presenters/groups.py.
import { Icon, format, t } from "@/index.js";

const FEW_FILES = 12; // With at most this many files, folders start open and there is no search.
const PAGE_ROWS = 200; // Rows are shown this many at a time, because thousands would make every click slow.
const MAX_INDENT = 6;

// The positions of the values in the array of a file.
const PATH = 1;
const BYTES = 2;
const FILE_COUNT = 3;
const UNSIZED_COUNT = 4;

const sum = (files, column, fallback = 0) => files.reduce((total, file) => total + (file[column] ?? fallback), 0);
const countOf = (files) => sum(files, FILE_COUNT, 1);

function hasWords(path, search) {
  const words = search.toLowerCase().split(" ");
  return words.every((word) => path.toLowerCase().includes(word));
}

// Return the files and folders directly in one folder, whose path has `start` characters.
// Paths of folders end with "/".
function entriesOf(files, start, depth) {
  const entries = new Map();
  for (const file of files) {
    const slash = file[PATH].indexOf("/", start);
    const path = slash < 0 ? file[PATH] : file[PATH].slice(0, slash + 1);
    const isFolder = path.slice(start).endsWith("/");
    if (!entries.has(path)) entries.set(path, { path, start, depth, isFolder, files: [] });
    entries.get(path).files.push(file);
  }
  return [...entries.values()];
}

export default {
  components: { Icon },
  props: { files: Array, modelValue: Array, wholePaths: Boolean },
  emits: ["update:modelValue"],
  data: () => ({ search: "", toggled: new Set(), limit: PAGE_ROWS }),
  computed: {
    selected: ({ modelValue }) => new Set(modelValue),
    many: ({ files }) => files.length > FEW_FILES,
    // The number of characters in the folders that all paths begin with. These folders are not shown.
    start() {
      if (this.wholePaths) return 0;
      let common = this.files[0][PATH].replace(/[^/]+$/, "");
      for (const [, path] of this.files) while (!path.startsWith(common)) common = common.replace(/[^/]*\/$/, "");
      return common.length;
    },
    matches() {
      return this.files.filter(([, path]) => hasWords(path.slice(this.start), this.search));
    },
    // The visible rows of the tree.
    // If there are more than `limit`, one extra row tells the template to offer "Show more".
    rows() {
      const rows = [];
      let waiting = entriesOf(this.matches, this.start, 0);
      const startsOpen = !this.many || Boolean(this.search);
      while (waiting.length && rows.length <= this.limit) {
        const entry = waiting.shift();
        const open = entry.isFolder && (this.toggled.has(entry.path) ? !startsOpen : startsOpen);
        const name = entry.path.slice(entry.start).replace("/", "") || t("picker.rest", { n: countOf(entry.files) });
        rows.push({ ...entry, open, name });
        if (open)
          waiting = entriesOf(entry.files, entry.path.length, Math.min(entry.depth + 1, MAX_INDENT)).concat(waiting);
      }
      return rows;
    },
    summary() {
      const wanted = this.selectedOf(this.files);
      return t("picker.summary", {
        wanted: format.count(countOf(wanted)),
        n: countOf(this.files),
        size: this.size(wanted) || t("task.unknown_size"),
      });
    },
  },
  watch: {
    search() {
      this.toggled.clear();
      this.limit = PAGE_ROWS;
    },
  },
  methods: {
    t,
    countOf,
    size(files) {
      const bytes = sum(files, BYTES);
      if (!sum(files, UNSIZED_COUNT)) return format.size(bytes);
      return bytes ? `≥ ${format.size(bytes)}` : "";
    },
    selectedOf(files) {
      const { selected } = this;
      return files.filter(([number]) => selected.has(number));
    },
    checkbox(files) {
      const count = this.selectedOf(files).length;
      return { checked: count > 0 && count === files.length, indeterminate: count > 0 && count < files.length };
    },
    select(files, event) {
      const selected = new Set(this.selected);
      for (const [number] of files) {
        if (event.target.checked) selected.add(number);
        else selected.delete(number);
      }
      // The list is frozen, so that Vue doesn't watch each of its numbers.
      this.$emit("update:modelValue", Object.freeze([...selected]));
    },
    toggleFolder(path) {
      if (!this.toggled.delete(path)) this.toggled.add(path);
    },
    showMore() {
      this.limit += PAGE_ROWS;
    },
  },
};
</script>

<template>
  <div class="ac-file-choice">
    <input
      v-if="many"
      v-model.trim="search"
      type="search"
      class="ac-input"
      :placeholder="t('picker.search')"
      :aria-label="t('picker.search')"
      @keydown.enter.prevent
    />
    <div class="ac-file-choice-row">
      <label class="ac-check">
        <input
          type="checkbox"
          v-bind="checkbox(matches)"
          :disabled="!matches.length"
          @change="select(matches, $event)"
        />
        <b>{{ search ? t("picker.matches", { n: countOf(matches) }) : t("add.all_files") }}</b>
      </label>
      <small class="ac-muted ac-num" aria-live="polite">{{ summary }}</small>
    </div>
    <div class="ac-file-choice-list">
      <div
        v-for="row in rows.slice(0, limit)"
        :key="row.start + ':' + row.path"
        class="ac-file-choice-row"
        :style="{ paddingInlineStart: row.depth * 26 + 'px' }"
      >
        <template v-if="row.isFolder">
          <input
            type="checkbox"
            v-bind="checkbox(row.files)"
            :aria-label="row.name"
            @change="select(row.files, $event)"
          />
          <button type="button" :aria-expanded="row.open ? 'true' : 'false'" @click="toggleFolder(row.path)">
            <Icon :name="row.open ? 'chevron-down' : 'chevron-right'" />
            <bdi>{{ row.name }}</bdi>
            <small class="ac-muted ac-num">{{ t("picker.files", { n: countOf(row.files) }) }}</small>
          </button>
        </template>
        <label v-else class="ac-check">
          <input type="checkbox" v-bind="checkbox(row.files)" @change="select(row.files, $event)" />
          <bdi>{{ row.name }}</bdi>
        </label>
        <small class="ac-muted ac-num">{{ size(row.files) }}</small>
      </div>
      <button v-if="rows.length > limit" type="button" class="ac-show-more" @click="showMore">
        {{ t("picker.more") }}
      </button>
    </div>
  </div>
</template>
