// The files of a group, one page at a time (pages/group_files.py). The state, the search and the page are in the URL.
import { Icon, fileUrl, format, onMessage, queryParams, setQuery, t, translate } from "ariacluster";
import { FileRow } from "ariacluster/task_page/file_row.js";
import template from "ariacluster/task_page/group_files.vue";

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

export const GroupFiles = {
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
  template,
};
