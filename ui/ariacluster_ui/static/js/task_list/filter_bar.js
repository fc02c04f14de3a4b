// Tabs, filters, sort order and search above the list of downloads. All of them are in the URL.
import { Icon, format, queryParams, setQuery, state, t } from "ariacluster";
import { ViewMenu } from "ariacluster/task_list/view_menu.js";
import template from "ariacluster/task_list/filter_bar.vue";

const SORTS = [
  "-active",
  "-created",
  "created",
  "-updated",
  "name",
  "-speed",
  "-progress",
  "-size",
  "-priority",
  "status",
  "node",
  "tag",
];
const SEARCH_DELAY_MS = 250;

export const TaskToolbar = {
  components: { Icon, ViewMenu },
  props: {
    tabs: Object, // the statuses that each tab shows
    show: String, // the name of the current tab
    sort: String,
    node: String,
    tag: String,
    knownTags: Array, // the tags that the list has seen so far
  },
  emits: ["change", "sort"],
  data: () => ({ sorts: SORTS, searchText: queryParams().get("q") || "" }),
  computed: {
    ready: () => state.ready,
    search: () => queryParams().get("q") || "",
    counts() {
      const { tasks_by_status: byStatus, needs_attention: attention, tasks_total: total = 0 } = state.summary;
      const lost = state.summary.attention_by_kind?.lost || 0;
      const counts = { ...byStatus, attention, intact: byStatus?.completed - lost };
      const count = ([tab, statuses]) => [
        tab,
        tab === "all" ? total : statuses.reduce((sum, status) => sum + (counts[status] || 0), 0),
      ];
      return Object.fromEntries(Object.entries(this.tabs).map(count));
    },
    nodes() {
      const names = Object.values(state.nodes).map((node) => node.name);
      return [...new Set(this.node ? [...names, this.node] : names)].sort((a, b) => a.localeCompare(b));
    },
    // A download's tags ask for nodes that have them. So the nodes' tags cover the downloads on other pages, too.
    tags() {
      const ofNodes = Object.values(state.nodes).flatMap((node) => node.tags.filter((tag) => tag.includes("=")));
      return [...new Set([...ofNodes, ...this.knownTags, this.tag])].filter(Boolean).sort((a, b) => a.localeCompare(b));
    },
  },
  watch: {
    // The counts have arrived, so more tabs appear. They may push the current tab off the screen of a phone.
    async ready() {
      await this.$nextTick();
      this.scrollToTab();
    },
    search(text) {
      if (document.activeElement !== this.$refs.search) this.searchText = text;
    },
  },
  mounted() {
    this.scrollToTab();
    if (queryParams().get("focus") === "search") {
      setQuery({ focus: null });
      this.$nextTick(() => this.$refs.search?.focus());
    }
  },
  unmounted() {
    clearTimeout(this.searchTimer);
  },
  methods: {
    t,
    count: format.count,
    scrollToTab() {
      this.$el.querySelector('.ac-filter[aria-pressed="true"]')?.scrollIntoView({ block: "nearest", inline: "center" });
    },
    onSearch() {
      clearTimeout(this.searchTimer);
      this.searchTimer = setTimeout(() => {
        if (this.searchText !== this.search) this.$emit("change", { q: this.searchText });
      }, SEARCH_DELAY_MS);
    },
  },
  template,
};
