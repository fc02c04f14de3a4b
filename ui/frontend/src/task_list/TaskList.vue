<script>
// The list of downloads, with its selection and context menu. The URL has the filters, the sort order and the page
// number, and the node returns one page at a time.
// After an action, the list shows the expected result until the node answers.
import {
  Icon,
  format,
  navigate,
  nodeName,
  onMessage,
  queryParams,
  setQuery,
  showToast,
  state,
  t,
  translate,
  url,
} from "@/index.js";
import { canRemoveCopy, downloadUrl, viewUrl } from "@/files/copies.js";
import { saveFiles } from "@/files/save.js";
import { keyboardControl } from "@/task_list/keyboard_shortcuts.js";
import { actionText } from "@/task_list/cells.js";
import { listAppearance } from "@/task_list/view_menu.js";
import { FINAL } from "@/task_states.js";
import ContextMenu from "@/controls/ContextMenu.vue";
import ColumnHeaders from "@/task_list/ColumnHeaders.vue";
import TaskRow from "@/task_list/TaskRow.vue";
import TaskToolbar from "@/task_list/TaskToolbar.vue";

const VIEW_PARAMS = ["show", "q", "node", "tag", "ids", "sort", "page"];
// The columns for which the first click on the header puts the largest value on top.
const DESCENDING_FIRST = ["progress", "speed", "updated", "size"];
// The tabs in which nothing runs. They hide the speed, and show the time of the last change instead of the time left.
const FINISHED_TABS = ["attention", "paused", ...FINAL];
// The sort orders that put headings between the rows, each with a function that returns the heading for a task.
const GROUP_NAMES = new Map([
  ["node", (task) => nodeName(task.node) || t("tasks.no_node")],
  ["tag", (task) => task.tags.join(", ") || t("tasks.no_tag")],
]);
// The actions that the browser runs without the server. They apply only to downloads whose files can be read.
const FILE_ACTIONS = {
  download: { icon: "download", run: (tasks) => saveFiles(...tasks.map(downloadUrl)) },
  open: { icon: "eye", run: ([task]) => window.open(viewUrl(task), "_blank", "noopener") },
};
// A row has a button with an icon for the first of these actions that it allows.
const MAIN_ACTIONS = ["download_first", "pause", "resume", "retry", "redownload"];
const MAX_MENU_ITEMS = 7;
// The actions that are dropped, in this order, from a menu with more than `MAX_MENU_ITEMS`.
// A download's page has them all.
const RARE_ACTIONS = [
  "download_first", // The row has a button for it.
  "edit_seeding",
  "verify",
  "start_seeding",
  "edit_schedule",
  "move",
  "relink",
  "log_in",
  "edit",
  "share",
  "sync",
  "cancel",
  "open",
  "redownload",
];
// How many actions, besides the removal, a phone shows in the bar for selected rows. The others are in its menu.
const PHONE_ACTIONS = 2;
const MAX_TAGS = 200;
const KEEP_ORDER_MS = 4000; // Rows keep their places for this long after the pointer was over the list.
const LONG_PRESS_MS = 500;
const LONG_PRESS_PIXELS = 8; // A finger that moves further than this is scrolling, and not pressing.

// Remove the static rows that `add_preview` (pages/task_list.py) has put into the page's HTML.
const removePreview = () => document.querySelector(".ac-preview")?.remove();

// Toasts stay above the bar for selected rows, whose buttons may take several lines.
const barSize = new ResizeObserver(([{ target }]) =>
  document.body.style.setProperty("--ac-bulk-height", `${target.offsetHeight}px`),
);

function shortened(items) {
  const rare = RARE_ACTIONS.filter((id) => items.some((item) => item.id === id));
  const dropped = rare.slice(0, Math.max(0, items.length - MAX_MENU_ITEMS));
  return items.filter((item) => !dropped.includes(item.id));
}

export default {
  mixins: [keyboardControl],
  components: { ColumnHeaders, ContextMenu, Icon, TaskRow, TaskToolbar },
  props: { actions: Object, allowed: Object, icons: Object, tabs: Object, defaultSorts: Object, pageSize: Number },
  emits: ["view", "action"],
  setup: () => ({ barSize }),
  data: () => ({
    state,
    ids: [], // the ids of the page's tasks, in the order shown
    tasks: {},
    expected: {}, // the expected results of the actions that the node has not answered yet, by task id
    knownTags: [],
    total: 0,
    first: 0, // the number of rows on the pages before this one
    loaded: false,
    loading: false,
    error: "",
    viewNumber: 0, // counts the requests for a view, so that an outdated answer is recognized
    selected: new Set(),
    allMatching: false, // whether the selection is everything that matches the filter, on all pages
    current: null, // the id of the row with the keyboard's cursor
    rangeStart: null, // the id of the row from which a click with Shift selects
    menu: null,
  }),
  created() {
    const subscriptions = [onMessage("tasks_page", this.showPage), onMessage("tasks_changed", this.updateRows)];
    this.unsubscribe = () => subscriptions.forEach((stop) => stop());
    this.lastPointer = -KEEP_ORDER_MS;
  },
  mounted() {
    this.requestView();
  },
  unmounted() {
    this.unsubscribe();
    clearTimeout(this.pressTimer);
    clearTimeout(this.orderTimer);
    removePreview();
    document.body.classList.remove("ac-has-selection");
  },
  computed: {
    show() {
      const show = queryParams().get("show");
      return this.tabs[show] ? show : "all";
    },
    defaultSort() {
      return this.defaultSorts[this.show];
    },
    sort() {
      return queryParams().get("sort") || this.defaultSort;
    },
    node() {
      return nodeName(queryParams().get("node"));
    },
    nodeId() {
      return Object.keys(state.nodes).find((id) => state.nodes[id].name === this.node);
    },
    tag: () => queryParams().get("tag") || "",
    // Whether the list has only the downloads of one arrow of the map.
    isFromMap: () => queryParams().has("ids"),
    search: () => queryParams().get("q") || "",
    page: () => Math.max(1, parseInt(queryParams().get("page") || "1", 10) || 1),
    view: () => JSON.stringify(VIEW_PARAMS.map((name) => queryParams().get(name) || "")),
    filtered() {
      return !!(this.search || this.node || this.tag || this.isFromMap);
    },
    pageCount() {
      return Math.max(1, Math.ceil(this.total / this.pageSize));
    },
    appearance: listAppearance,
    finished() {
      return FINISHED_TABS.includes(this.show);
    },
    // For each row, the heading above it if the list is grouped by node or tag and a new group begins there.
    headings() {
      const groups = this.rows.map((task) => GROUP_NAMES.get(this.sort.replace("-", ""))?.(task));
      return groups.map((name, i) => name !== groups[i - 1] && name);
    },
    minute: () => Math.floor(state.now / 30) * 30,
    rows() {
      const visible = this.ids.filter((id) => !this.expected[id]?.removed);
      return visible.map((id) =>
        this.expected[id] ? { ...this.tasks[id], ...this.expected[id].fields } : this.tasks[id],
      );
    },
    selectedCount() {
      return this.allMatching ? this.total : this.selected.size;
    },
    pageSelected() {
      return this.rows.length > 0 && this.rows.every((task) => this.selected.has(task.id));
    },
    // Actions that at least one of the selected downloads allows.
    bulkActions() {
      const tab = this.tabs[this.show];
      const statuses = tab.length ? tab : Object.keys(this.allowed);
      const allowed = this.allMatching
        ? statuses.flatMap((status) => this.allowed[status])
        : this.rows.filter((task) => this.selected.has(task.id)).flatMap(this.actionsOf);
      if (this.allMatching && this.nodeId && allowed.includes("delete")) allowed.push("remove_copy");
      return Object.keys(this.actions).filter((action) => this.actions[action].bulk && allowed.includes(action));
    },
    bulkItems() {
      const hasFiles = !this.allMatching && this.withFiles([...this.selected]).length > 0;
      return this.itemsOf(this.bulkActions, hasFiles ? ["download"] : []);
    },
    barItems() {
      const items = this.bulkItems;
      if (!state.phone) return items;
      const first = items.filter((item) => !item.danger).slice(0, PHONE_ACTIONS);
      return [...first, ...items.filter((item) => item.danger).slice(0, 1)];
    },
    menuItems() {
      const { task, bulk, besideBar } = this.menu;
      if (bulk) return shortened(this.bulkItems.filter((item) => !(besideBar && this.barItems.includes(item))));
      const fileActions = [downloadUrl(task) && "download", viewUrl(task) && "open"].filter(Boolean);
      return shortened(this.itemsOf(this.actionsOf(task), fileActions, task));
    },
    // The ids of the downloads whose target node is missing. A retry doesn't help them, so the list offers "Save to".
    // A refused login needs attention once, so the downloads that wait for it are not in the list.
    refusedLogins: () =>
      (state.summary.problems || []).filter(({ setting }) => setting === "logins").map(({ text }) => translate(text)),
    withoutTarget: ({ rows }) => rows.filter((task) => task.attention === "no_target").map((task) => task.id),
  },
  watch: {
    // Set a class on the body. A CSS rule with `body:has()` would make the browser search the page after every change.
    selectedCount(count) {
      document.body.classList.toggle("ac-has-selection", count > 0);
    },
    view() {
      this.allMatching = false;
      this.requestView();
    },
    "state.summary.connected"(connected, before) {
      if (connected && before === false) this.requestView();
    },
  },
  methods: {
    t,
    url,
    setQuery,
    count: format.count,
    iconOf(task) {
      return this.icons[task.status] || ["info", "plain"];
    },
    mainAction(task) {
      return MAIN_ACTIONS.find((action) => task.actions.includes(action));
    },
    // Return the actions of a row. If the list is filtered by a node, they include the removal of that node's copy.
    actionsOf(task) {
      if (!canRemoveCopy(task, this.nodeId)) return task.actions;
      return task.actions.flatMap((action) => (action === "remove" ? ["remove_copy", action] : [action]));
    },
    itemsOf(actions, fileActions, task) {
      const shortcuts = { pause: "P", resume: "P", remove: t("key.delete") };
      // In the list of one node, the user must see which action stays on that node, and which doesn't.
      const nodeTexts = {
        remove_copy: t("task.do.remove_copy", { node: this.node }),
        remove: t("tasks.remove_from_list"),
        delete: t("tasks.delete_everywhere"),
      };
      const forFiles = fileActions.map((id) => ({ id, icon: FILE_ACTIONS[id].icon, text: t(`files.${id}`) }));
      const items = actions.map((id) => ({
        id,
        icon: this.actions[id].icon,
        text: (this.node && nodeTexts[id]) || actionText(id, task),
        key: shortcuts[id],
        danger: ["remove_copy", "remove", "delete"].includes(id),
        separator: id === "remove",
      }));
      return [...forFiles, ...items];
    },
    withFiles(ids) {
      return this.rows.filter((task) => ids.includes(task.id) && downloadUrl(task));
    },
    // -- view
    changeView(changes) {
      this.clearSelection();
      setQuery({ page: null, ...changes });
    },
    clearFilter() {
      this.changeView({ show: null, q: null, node: null, tag: null, ids: null });
    },
    requestView() {
      this.viewNumber += 1;
      this.loading = true;
      this.error = "";
      const view = Object.fromEntries(VIEW_PARAMS.map((name) => [name, queryParams().get(name)]));
      this.$emit("view", { ...view, sort: this.sort, number: this.viewNumber });
    },
    showPage(message) {
      if (message.number !== this.viewNumber) return;
      this.loading = false;
      this.loaded = true;
      removePreview();
      this.error = message.error || "";
      if (message.error) return;
      const before = message.new_view ? {} : this.tasks;
      const tasks = Object.fromEntries(message.ids.map((id) => [id, before[id]]));
      for (const row of message.rows) tasks[row.id] = Object.assign(tasks[row.id] || {}, row);
      const ids = message.ids.filter((id) => tasks[id]);
      this.showOrder(ids, !message.new_view && this.inUse());
      this.tasks = tasks;
      // The user has selected only the downloads that were there.
      if (message.total > this.total) this.allMatching = false;
      this.total = message.total;
      this.first = message.first;
      if (message.new_view) {
        this.expected = {};
        if (this.focusAfterLoad) this.focusRow({ first: ids[0], last: ids.at(-1) }[this.focusAfterLoad]);
      }
      this.focusAfterLoad = null;
      this.forgetMissing();
      this.collectTags(message.rows);
      if (this.first >= this.total && this.total > 0) setQuery({ page: this.pageCount === 1 ? null : this.pageCount });
    },
    updateRows({ rows }) {
      for (const row of rows) if (this.tasks[row.id]) Object.assign(this.tasks[row.id], row);
    },
    // Whether the user points at the list, has a menu open or has selected rows. Rows must not change places meanwhile.
    inUse() {
      return this.selectedCount > 0 || !!this.menu || performance.now() - this.lastPointer < KEEP_ORDER_MS;
    },
    // Show the rows in the order of `ids`. With `keepPlaces`, the shown rows stay in place, and new ones go to the end.
    showOrder(ids, keepPlaces) {
      clearTimeout(this.orderTimer);
      const kept = keepPlaces ? this.ids.filter((id) => ids.includes(id)) : [];
      this.ids = [...kept, ...ids.filter((id) => !kept.includes(id))];
      // The server sends each order only once, so apply it later, when the user no longer works with the list.
      if (this.ids.some((id, i) => id !== ids[i]))
        this.orderTimer = setTimeout(() => this.showOrder(ids, this.inUse()), KEEP_ORDER_MS / 2);
    },
    forgetMissing() {
      if ([...this.selected].some((id) => !this.tasks[id]))
        this.selected = new Set([...this.selected].filter((id) => this.tasks[id]));
      if (!this.selected.size) this.allMatching = false;
      if (!this.tasks[this.current]) this.current = null;
    },
    collectTags(rows) {
      const tags = new Set([...this.knownTags, ...rows.flatMap((row) => row.tags || [])]);
      if (tags.size !== this.knownTags.length) this.knownTags = [...tags].slice(0, MAX_TAGS);
    },
    openPage(page, focusAfterLoad = null) {
      if (page < 1 || page > this.pageCount) return;
      this.clearSelection();
      this.focusAfterLoad = focusAfterLoad;
      setQuery({ page: page > 1 ? page : null });
      scrollTo({ top: 0, behavior: state.reducedMotion ? "auto" : "smooth" });
    },
    // The first click on a column sorts by it, the second one reverses the order, the third one restores the default.
    sortByColumn(column) {
      const orders = [column, `-${column}`];
      if (DESCENDING_FIRST.includes(column)) orders.reverse();
      this.sortBy([...orders, this.defaultSort][orders.indexOf(this.sort) + 1]);
    },
    sortBy(sort) {
      this.changeView({ sort: sort === this.defaultSort ? null : sort });
    },
    // -- selection
    isSelected(task) {
      return this.allMatching || this.selected.has(task.id);
    },
    select(id, event) {
      const index = this.rows.findIndex((task) => task.id === id);
      const start = event?.shiftKey ? this.rows.findIndex((task) => task.id === this.rangeStart) : -1;
      const range =
        start < 0 ? [this.rows[index]] : this.rows.slice(Math.min(start, index), Math.max(start, index) + 1);
      const add = start >= 0 || !this.selected.has(id);
      const selected = new Set(this.selected);
      for (const task of range) {
        if (add) selected.add(task.id);
        else selected.delete(task.id);
      }
      this.selected = selected;
      this.allMatching = false;
      this.rangeStart = id;
      this.current = id;
    },
    togglePage() {
      this.selected = this.pageSelected ? new Set() : new Set(this.rows.map((task) => task.id));
      this.allMatching = false;
    },
    // Handle Ctrl+A: select the rows of this page, and the second time everything that matches the filter.
    selectMore() {
      if (this.pageSelected && this.total > this.rows.length) this.allMatching = true;
      else this.selected = new Set(this.rows.map((task) => task.id));
    },
    clearSelection() {
      this.selected = new Set();
      this.allMatching = false;
      this.rangeStart = null;
    },
    // -- actions
    // Run an action on the tasks with these `ids`, or on the selected ones if `ids` is null.
    run(action, ids = null) {
      const all = ids === null && this.allMatching;
      const targets = ids || [...this.selected];
      if (!all && !targets.length) return;
      if (FILE_ACTIONS[action]) {
        const tasks = this.withFiles(targets);
        const n = targets.length - tasks.length;
        if (n) showToast({ text: t("files.skipped", { n }), tone: "error" });
        FILE_ACTIONS[action].run(tasks);
        return;
      }
      const { final, delayed, form } = this.actions[action];
      const asksFirst = form || (final && (all || !delayed));
      const rowIds = new Set(all ? this.ids : targets);
      if (!asksFirst) this.expectResult(action, rowIds);
      this.$emit("action", { action, ids: all ? [] : targets, all }, null, () => this.forgetExpected(action, rowIds));
      if (ids === null && !asksFirst) this.clearSelection();
    },
    retryAll() {
      this.allMatching = true;
      this.run("retry");
    },
    // Show the likely result of an action on these rows at once, until the server answers.
    expectResult(action, ids) {
      const { next_status: status, delayed } = this.actions[action];
      if (!delayed && !status) return;
      if (delayed) this.leaveRows(ids);
      const result = delayed
        ? { removed: true }
        : { fields: { status, speed: 0, reason: "", attention: null, actions: this.allowed[status] } };
      // Predict no new status for a download that has its files, because its retry may concern only one of its copies.
      const changes = (task) => task.actions.includes(action) && (delayed || !task.file_count);
      const rows = this.rows.filter((task) => ids.has(task.id) && changes(task));
      this.expected = {
        ...this.expected,
        ...Object.fromEntries(rows.map((task) => [task.id, { action, ...result }])),
      };
    },
    forgetExpected(action, ids) {
      this.expected = Object.fromEntries(
        Object.entries(this.expected).filter(([id, result]) => result.action !== action || !ids.has(id)),
      );
    },
    // Pause if any of the downloads can be paused, else resume.
    togglePause(ids) {
      const rows = this.rows.filter((task) => (ids ? ids.includes(task.id) : this.isSelected(task)));
      const action = ["pause", "resume"].find((name) => rows.some((task) => task.actions.includes(name)));
      if (action) this.run(action, ids);
    },
    // -- pointer
    onClick(task, event) {
      const link = event.target.closest("a");
      const isSelectingOnPhone = state.phone && this.selectedCount;
      if (event.target.closest("button, input, label") || (link && !isSelectingOnPhone)) return;
      if (event.ctrlKey || event.metaKey || event.shiftKey || this.selectedCount) {
        event.preventDefault();
        this.select(task.id, event);
      } else if (!getSelection()?.toString()) navigate(`/downloads/${task.id}`);
    },
    openMenu(task, x, y) {
      this.current = task.id;
      const bulk = this.selectedCount > 1 && this.isSelected(task);
      this.menu = { task, bulk, x, y, key: `${task.id}:${x}:${y}` };
    },
    onContextMenu(task, event) {
      if (event.shiftKey || event.ctrlKey) return; // With these keys, the browser shows its own menu.
      event.preventDefault();
      if (this.menu?.task?.id === task.id && this.longPressed) return;
      const box = event.currentTarget.getBoundingClientRect();
      this.openMenu(task, event.clientX || box.left + 60, event.clientY || box.top + 30);
    },
    openMenuBelow(task, event) {
      const box = event.currentTarget.getBoundingClientRect();
      this.openMenu(task, box.right - 190, box.bottom + 4);
    },
    openBulkMenu(event) {
      const { right: x, top: y } = event.currentTarget.getBoundingClientRect();
      this.menu = { bulk: true, besideBar: true, x, y, key: "bulk" };
    },
    // Open the menu after a long press, because not all phone browsers send a contextmenu event for that.
    onPointerDown(task, event) {
      this.longPressed = false;
      if (event.pointerType !== "touch") return;
      const { clientX: x, clientY: y } = event;
      this.pressStart = { x, y };
      this.pressTimer = setTimeout(() => {
        this.openMenu(task, x, y);
        this.longPressed = true;
        navigator.vibrate?.(10);
      }, LONG_PRESS_MS);
    },
    onPointerMove(event) {
      this.lastPointer = performance.now();
      const { x, y } = this.pressStart || {};
      if (event.type !== "pointermove" || Math.hypot(event.clientX - x, event.clientY - y) > LONG_PRESS_PIXELS)
        clearTimeout(this.pressTimer);
    },
    // The click after a long press must not open the download.
    ignoreClickAfterLongPress(event) {
      if (!this.longPressed) return;
      this.longPressed = false;
      event.preventDefault();
      event.stopPropagation();
    },
    onMenuItem(id) {
      const { task, bulk } = this.menu;
      this.menu = null;
      this.run(id, bulk ? null : [task.id]);
    },
  },
};
</script>

<template>
  <div :class="['ac-tasks', finished && 'ac-hide-speed']" v-bind="appearance">
    <TaskToolbar
      :tabs="tabs"
      :show="show"
      :sort="sort"
      :node="node"
      :tag="tag"
      :known-tags="knownTags"
      @change="changeView"
      @sort="sortBy"
    />
    <p v-if="isFromMap" class="ac-active-filter">
      <span class="ac-tag">
        <Icon name="network" />{{ t("map.filter") }}
        <button type="button" class="ac-remove-tag" :aria-label="t('filter.clear')" @click="changeView({ ids: null })">
          <Icon name="x" />
        </button>
      </span>
    </p>
    <p v-if="tag" class="ac-active-filter">
      <span class="ac-tag">
        <Icon name="tag" />
        <bdi class="ac-truncate">{{ tag }}</bdi>
        <button
          type="button"
          class="ac-remove-tag"
          :aria-label="t('tasks.clear_tag')"
          @click="changeView({ tag: null })"
        >
          <Icon name="x" />
        </button>
      </span>
    </p>
    <p v-if="show === 'attention' && rows.length" class="ac-attention-bar">
      <span class="ac-muted">{{ t("tasks.attention.text") }}</span>
      <button v-if="withoutTarget.length" type="button" class="ac-button" @click="run('save_to', withoutTarget)">
        <Icon name="hard-drive" />{{ t("tasks.attention.save_to", { n: withoutTarget.length }) }}
      </button>
      <button type="button" class="ac-button ac-primary" @click="retryAll">
        <Icon name="rotate-ccw" />{{ t("tasks.attention.retry") }}
      </button>
    </p>
    <div class="ac-card ac-task-card">
      <div
        :class="['ac-task-table', selectedCount && 'ac-selecting']"
        role="table"
        :aria-label="t('nav.tasks')"
        :aria-busy="loading ? 'true' : 'false'"
        :aria-rowcount="total + 1"
        @pointermove="onPointerMove"
        @pointerup="onPointerMove"
        @pointercancel="onPointerMove"
        @click.capture="ignoreClickAfterLongPress"
      >
        <div class="ac-tr ac-th" role="row">
          <span role="columnheader" class="ac-td-check">
            <input
              type="checkbox"
              :checked="allMatching || pageSelected"
              :indeterminate.prop="!allMatching && !pageSelected && selectedCount > 0"
              :disabled="!rows.length"
              :aria-label="t('tasks.select_page')"
              @change="togglePage"
            />
          </span>
          <ColumnHeaders :sort="sort" :finished="finished" @sort="sortByColumn" />
          <span role="columnheader" class="ac-td-actions">
            <span class="ac-visually-hidden">{{ t("tasks.col.actions") }}</span>
          </span>
        </div>
        <template
          v-for="(task, i) in rows"
          :key="task.id"
          v-memo="[task, task.status, headings[i], isSelected(task), task.id === current, minute, finished]"
        >
          <div v-if="headings[i]" class="ac-group" role="row"><bdi role="rowheader">{{ headings[i] }}</bdi></div>
          <TaskRow
            :task="task"
            :icon="iconOf(task)"
            :selected="isSelected(task)"
            :current="task.id === current"
            :minute="minute"
            :shows-age="finished"
            :action="mainAction(task)"
            :action-icon="actions[mainAction(task)]?.icon"
            @select="select(task.id, $event)"
            @action="run($event, [task.id])"
            @tag="changeView({ tag: $event })"
            @menu="openMenuBelow(task, $event)"
            @click="onClick(task, $event)"
            @contextmenu="onContextMenu(task, $event)"
            @pointerdown="onPointerDown(task, $event)"
            @focusin="current = task.id"
          />
        </template>
      </div>
      <div v-if="error" class="ac-empty" role="alert">
        <Icon name="circle-alert" />
        <b>{{ t("tasks.load_failed") }}</b>
        <p>{{ error }}</p>
        <div class="ac-empty-actions">
          <button type="button" class="ac-button" @click="requestView">{{ t("tasks.try_again") }}</button>
          <button v-if="filtered" type="button" class="ac-button ac-subtle" @click="clearFilter">
            {{ t("filter.clear") }}
          </button>
        </div>
      </div>
      <div v-else-if="loaded && !rows.length && show === 'attention' && refusedLogins.length" class="ac-empty">
        <Icon name="triangle-alert" />
        <b>{{ t("tasks.login_refused") }}</b>
        <p v-for="text in refusedLogins" :key="text">{{ text }}</p>
      </div>
      <div v-else-if="loaded && !rows.length && filtered" class="ac-empty">
        <Icon name="search" />
        <b>{{ search ? t("tasks.no_match_for", { q: search }) : t("tasks.no_match") }}</b>
        <p>{{ t("tasks.no_match_text") }}</p>
        <button type="button" class="ac-button" @click="clearFilter">{{ t("filter.clear") }}</button>
      </div>
      <div v-else-if="loaded && !rows.length && state.summary.tasks_total" class="ac-empty">
        <Icon :name="(icons[show] || icons[tabs[show][0]])?.[0] || 'inbox'" />
        <b>{{ t("tasks.none." + show) }}</b>
        <p>{{ t("tasks.none." + show + ".text") }}</p>
      </div>
      <div v-else-if="loaded && !rows.length" class="ac-empty">
        <Icon name="download" />
        <b>{{ t("fastest.empty") }}</b>
        <p>{{ t("fastest.empty_text") }}</p>
        <code class="ac-code">{{ t("fastest.command") }}</code>
      </div>
      <div v-else-if="!loaded" class="ac-list-skeleton"><i v-for="n in 12" :key="n"></i></div>
      <nav v-if="rows.length" class="ac-pager" :aria-label="t('tasks.pages')">
        <span class="ac-muted ac-num">
          {{ t("tasks.range", { from: first + 1, to: first + rows.length, n: total }) }}
        </span>
        <template v-if="pageCount > 1">
          <button
            type="button"
            class="ac-button"
            :disabled="page <= 1"
            :aria-label="t('tasks.previous_page')"
            @click="openPage(page - 1)"
          >
            <Icon name="chevron-left" />
          </button>
          <span class="ac-num">{{ count(page) }} / {{ count(pageCount) }}</span>
          <button
            type="button"
            class="ac-button"
            :disabled="page >= pageCount"
            :aria-label="t('tasks.next_page')"
            @click="openPage(page + 1)"
          >
            <Icon name="chevron-right" />
          </button>
        </template>
      </nav>
    </div>
    <Transition name="ac-bulk" @enter="barSize.observe($event)" @leave="barSize.unobserve($event)">
      <div v-if="selectedCount" class="ac-bulk" role="toolbar" :aria-label="t('tasks.bulk_actions')">
        <b class="ac-num" aria-live="polite">{{ t("tasks.selected", { n: selectedCount }) }}</b>
        <button
          v-if="!pageSelected && !allMatching"
          type="button"
          class="ac-button ac-subtle ac-all"
          @click="togglePage"
        >
          {{ t("tasks.select_all_page") }}
        </button>
        <button
          v-if="pageSelected && !allMatching && total > rows.length"
          type="button"
          class="ac-button ac-subtle ac-all"
          @click="allMatching = true"
        >
          {{ t("tasks.select_all", { n: total }) }}
        </button>
        <div class="ac-bulk-actions">
          <button
            v-for="item in barItems"
            :key="item.id"
            type="button"
            :class="['ac-button', 'ac-subtle', item.danger && 'ac-danger']"
            @click="run(item.id)"
          >
            <Icon :name="item.icon" />{{ item.text }}
          </button>
          <button
            v-if="barItems.length < bulkItems.length"
            type="button"
            class="ac-icon-button"
            aria-haspopup="menu"
            :aria-label="t('task.menu')"
            @click="openBulkMenu"
          >
            <Icon name="ellipsis-vertical" />
          </button>
        </div>
        <button type="button" class="ac-icon-button" :aria-label="t('tasks.clear_selection')" @click="clearSelection">
          <Icon name="x" />
        </button>
      </div>
    </Transition>
    <ContextMenu
      v-if="menu"
      :key="menu.key"
      :items="menuItems"
      :label="menu.bulk ? t('tasks.bulk_actions') : t('tasks.menu', { name: menu.task.name })"
      :x="menu.x"
      :y="menu.y"
      @pick="onMenuItem"
      @close="menu = null"
    />
  </div>
</template>
