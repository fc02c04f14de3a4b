<script>
// The files of a group, one page at a time (pages/group_files.py). The state, the search and the page are in the URL.
import { Icon, fileUrl, format, onMessage, queryParams, setQuery, t, translate } from "@/index.js";
import FileRow from "@/task_page/FileRow.vue";

const SEARCH_DELAY_MS = 250;
const MIN_SEARCHED_FILES = 13; // A group with fewer files gets no search field, because they are seen at a glance.
// The icon and color of each state of a file, in the order of the tabs.
const STATES = {
  failed: { icon: "x", tone: "error" },
  missing: { icon: "triangle-alert", tone: "error" },
  kept: { icon: "shield", tone: "warn" },
  downloading: { icon: "arrow-down", tone: "accent" },
  pending: { icon: "clock", tone: "plain" },
  completed: { icon: "check", tone: "ok" },
};

let lastView = 0;

export default {
  components: { FileRow, Icon },
  props: { task: Object },
  emits: ["view", "share"],
  data: () => ({ states: STATES, page: null, error: "", loading: true, searchText: queryParams().get("q") || "" }),
  created() {
    this.unsubscribe = onMessage("group_files", (page) => {
      if (page.number !== this.viewNumber) return;
      this.loading = false;
      this.error = page.error || "";
      if (page.error) return;
      this.page = Object.freeze(page);
      // A later page is empty if its files have changed their state, so go back to the first page.
      if (!page.rows.length && this.pageEnds.length) this.openPage([]);
    });
    this.load();
  },
  unmounted() {
    this.unsubscribe();
    clearTimeout(this.searchTimer);
  },
  computed: {
    show: () => (Object.hasOwn(STATES, queryParams().get("show")) ? queryParams().get("show") : "all"),
    search: () => queryParams().get("q") || "",
    // The number of the last file on each page before this one.
    pageEnds: () => (queryParams().get("after") || "").split("-").map(Number).filter(Boolean),
    view: ({ show, search, pageEnds }) => JSON.stringify({ show, q: search, after: pageEnds.at(-1) }),
    // The number of files for each tab. The node has no counts for the states "downloading", "missing" and "kept".
    counts: ({ task }) => ({ all: task.group.count, ...task.group.states }),
    tabs() {
      const uncounted = {
        downloading: this.task.status === "downloading",
        missing: this.task.copies.some((copy) => copy.state === "damaged"),
        kept: this.task.group.kept,
      };
      return ["all", ...Object.keys(STATES)].filter((tab) => this.counts[tab] || uncounted[tab] || tab === this.show);
    },
    hasSearch: ({ task, searchText }) => searchText || task.group.count >= MIN_SEARCHED_FILES,
    range() {
      const total = this.counts[this.show];
      if (this.search || !total) return "";
      const first = this.pageEnds.length * this.page.page_size;
      const last = first + this.page.rows.length;
      return t("tasks.range", { from: first + 1, to: last, n: Math.max(last, total) });
    },
  },
  watch: {
    view: "load",
    searchText(q) {
      clearTimeout(this.searchTimer);
      this.searchTimer = setTimeout(() => setQuery({ q, after: null }), SEARCH_DELAY_MS);
    },
  },
  methods: {
    t,
    translate,
    count: format.count,
    load() {
      lastView += 1;
      this.viewNumber = lastView;
      this.loading = true;
      this.$emit("view", { ...JSON.parse(this.view), number: lastView });
    },
    openTab: (tab) => setQuery({ show: tab === "all" ? null : tab, after: null }),
    openPage(pageEnds) {
      setQuery({ after: pageEnds.join("-") });
      if (this.$el.getBoundingClientRect().top < 0) this.$el.scrollIntoView();
    },
    link({ status, number, done }) {
      return status === "completed" || (status === "kept" && done) ? fileUrl(this.task.id, number) : "";
    },
    sizeText({ status, done, length }) {
      if (!length && status !== "completed") return ""; // The server has not told the file's size yet.
      if (status !== "downloading") return format.size(length);
      return t("task.file_part", { percent: format.percent((100 * done) / length), size: format.size(length) });
    },
  },
};
</script>

<template>
  <section class="ac-card ac-task-files ac-group-files" :aria-busy="loading">
    <div class="ac-card-head">
      <h2>{{ t("task.files") }}</h2>
    </div>
    <div v-if="tabs.length > 2 || show !== 'all'" class="ac-filters" role="group" :aria-label="t('folder.filter')">
      <button
        v-for="tab in tabs"
        :key="tab"
        type="button"
        class="ac-filter"
        :aria-pressed="show === tab"
        @click="openTab(tab)"
      >
        {{ t("folder.state." + tab) }}<small v-if="counts[tab]">{{ count(counts[tab]) }}</small>
      </button>
    </div>
    <input
      v-if="hasSearch"
      v-model.trim="searchText"
      type="search"
      class="ac-input"
      :placeholder="t('picker.search')"
      :aria-label="t('picker.search')"
    />
    <p v-if="error" class="ac-task-note" role="alert">{{ error }}</p>
    <div v-else-if="!page" class="ac-skeleton"></div>
    <p v-else-if="!page.rows.length" class="ac-task-note">{{ t("picker.matches", { n: 0 }) }}</p>
    <template v-else>
      <ul class="ac-list">
        <FileRow
          v-for="file in page.rows"
          :key="file.number"
          :path="file.path"
          :link="link(file)"
          finished
          :error="translate(file.error)"
          :icon="states[file.status].icon"
          :class="'ac-tone-' + states[file.status].tone"
        >
          <button
            v-if="link(file)"
            type="button"
            class="ac-icon-button"
            :aria-label="t('task.do.share') + ': ' + file.path"
            :title="t('task.do.share')"
            @click="$emit('share', file.number)"
          >
            <Icon name="external-link" />
          </button>
          <span :class="file.status === 'completed' ? 'ac-visually-hidden' : 'ac-pill'">
            {{ t("folder.state." + file.status) }}
          </span>
          <span class="ac-num ac-muted">{{ sizeText(file) }}</span>
        </FileRow>
      </ul>
      <nav v-if="pageEnds.length || page.has_more" class="ac-pager" :aria-label="t('tasks.pages')">
        <span class="ac-muted ac-num">{{ range }}</span>
        <button
          type="button"
          class="ac-button"
          :disabled="!pageEnds.length"
          :aria-label="t('tasks.previous_page')"
          @click="openPage(pageEnds.slice(0, -1))"
        >
          <Icon name="chevron-left" />
        </button>
        <button
          type="button"
          class="ac-button"
          :disabled="!page.has_more"
          :aria-label="t('tasks.next_page')"
          @click="loading || openPage([...pageEnds, page.rows.at(-1).number])"
        >
          <Icon name="chevron-right" />
        </button>
      </nav>
    </template>
  </section>
</template>
