<script>
// Tabs, filters, sort order and search above the list of downloads. All of them are in the URL.
import { Icon, format, queryParams, setQuery, state, t } from "@/index.js";
import ViewMenu from "@/task_list/ViewMenu.vue";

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

export default {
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
};
</script>

<template>
  <div class="ac-toolbar">
    <div class="ac-filters" role="group" :aria-label="t('tasks.filter')">
      <template v-for="(_, tab) in tabs" :key="tab">
        <button
          v-if="tab === 'all' || tab === 'downloading' || counts[tab] || tab === show"
          type="button"
          class="ac-filter"
          :aria-pressed="show === tab ? 'true' : 'false'"
          @click="$emit('change', { show: tab === 'all' ? null : tab, sort: null })"
        >
          {{ t("tasks.show." + tab) }}<small>{{ count(counts[tab]) }}</small>
        </button>
      </template>
    </div>
    <div class="ac-toolbar-end">
      <label v-if="nodes.length > 1 || node" class="ac-select">
        <span class="ac-visually-hidden">{{ t("tasks.node") }}</span>
        <select class="ac-input" :value="node" @change="$emit('change', { node: $event.target.value })">
          <option value="">{{ t("tasks.any_node") }}</option>
          <option v-for="name in nodes" :key="name" :value="name">{{ name }}</option>
        </select>
      </label>
      <label v-if="tags.length" class="ac-icon-select" :title="t('tasks.tag')">
        <span class="ac-visually-hidden">{{ t("tasks.tag") }}</span>
        <Icon name="tag" />
        <select :value="tag" @change="$emit('change', { tag: $event.target.value })">
          <option value="">{{ t("tasks.any_tag") }}</option>
          <option v-for="name in tags" :key="name" :value="name">{{ name }}</option>
        </select>
      </label>
      <label class="ac-icon-select" :title="t('tasks.sort')">
        <span class="ac-visually-hidden">{{ t("tasks.sort") }}</span>
        <Icon name="arrow-up-down" />
        <select :value="sort" @change="$emit('sort', $event.target.value)">
          <option v-for="order in sorts" :key="order" :value="order">{{ t("tasks.sort." + order) }}</option>
          <option v-if="!sorts.includes(sort)" :value="sort">{{ t("tasks.sort.column") }}</option>
        </select>
      </label>
      <ViewMenu :sort="sort" @sort="$emit('sort', $event)" />
      <label class="ac-search">
        <Icon name="search" />
        <input
          ref="search"
          data-ac-search
          class="ac-input"
          type="search"
          v-model="searchText"
          :placeholder="t('tasks.search')"
          :aria-label="t('tasks.search')"
          @input="onSearch"
        />
        <kbd class="ac-desktop-only">/</kbd>
      </label>
    </div>
  </div>
</template>
