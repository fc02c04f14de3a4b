// The page of one download: progress, pieces, copies, files, links, failed attempts and history.
import {
  Icon,
  Menu,
  NodeChip,
  fileUrl,
  format,
  nodeName,
  onMessage,
  sparkline,
  state,
  t,
  translate,
  url,
} from "ariacluster";
import { EventText, foldEvents } from "ariacluster/activity/outcomes.js";
import { copyAndConfirm } from "ariacluster/controls/copyable.js";
import { targetName } from "ariacluster/controls/save_to.js";
import { CopiesCard, awayText, downloadUrl, isLost, isViewable, viewUrl } from "ariacluster/files/copies.js";
import { saveFiles } from "ariacluster/files/save.js";
import {
  actionText,
  deliveryText,
  groupProgress,
  statusPill,
  timeLeft,
  totalSize,
} from "ariacluster/task_list/cells.js";
import { FileRow } from "ariacluster/task_page/file_row.js";
import { FirstFileChoice } from "ariacluster/task_page/first_file_choice.js";
import { GroupChanges } from "ariacluster/controls/group_changes.js";
import { GroupFiles } from "ariacluster/task_page/group_files.js";
import { NodeShares } from "ariacluster/task_page/node_shares.js";
import { TorrentCard } from "ariacluster/task_page/peers_and_trackers.js";
import { DOWNLOADED } from "ariacluster/task_states.js";
import template from "ariacluster/task_page/task_page.vue";

const VISIBLE_ACTIONS = 2; // At most this many actions get a button. The others are in the menu.
// The only actions that get a button once a download is finished. Its main button then downloads its files.
const BESIDE_DOWNLOAD = [
  "keep_here",
  "retry",
  "cancel_copies",
  "sync",
  "start_seeding",
  "resume_seeding",
  "stop_seeding",
];
const VISIBLE_ROWS = 12; // how many files or links are listed until the user clicks "Show all"
const SEARCH_DELAY_MS = 250;
const SPEED_POINTS = 120;
const SAFE_LINK = /^(https?|ftp|sftp):/i;

function syncFacts({ sync, status }) {
  const time = format.duration(sync.every);
  const facts = [
    { name: t("sync.every"), text: t(sync.replaces ? "sync.every.replacing" : "sync.every.other", { time }) },
    { name: t("sync.last_check"), text: format.dateTime(sync.checked) },
    { name: t("sync.next_check"), text: sync.next ? format.dateTime(sync.next) : t("sync.no_next_check") },
  ];
  // The summary shows the problem of a completed folder.
  if (sync.problem && status !== "completed") facts.push({ name: t("sync.problem"), text: translate(sync.problem) });
  return facts;
}

export default {
  components: {
    CopiesCard,
    EventText,
    FileRow,
    FirstFileChoice,
    GroupChanges,
    GroupFiles,
    Icon,
    Menu,
    NodeChip,
    NodeShares,
    TorrentCard,
  },
  props: { icons: Object },
  emits: ["action", "choose", "files", "find", "ready", "start"],
  data: () => ({
    state,
    task: null,
    details: null, // pieces, files and servers
    torrent: null, // the `details` of a torrent while it downloads or seeds; otherwise null
    history: null,
    speeds: [],
    removed: false,
    search: "",
    allFiles: false,
    allLinks: false,
    pushesWithoutTask: 0,
    visibleRows: VISIBLE_ROWS,
  }),
  created() {
    const subscriptions = [
      onMessage("task", ({ row }) => {
        if (row.status !== this.task?.status) this.torrent = null;
        this.task = row;
      }),
      onMessage("task_live", ({ row }) => {
        const isTorrent = this.task?.info_hash || row.trackers.length || row.peers.length;
        this.details = Object.freeze(row); // Freezing keeps Vue from watching thousands of files.
        this.torrent = row.running && isTorrent ? row : null;
      }),
      onMessage("task_history", ({ rows }) => {
        // Clear `task`, so that `foldEvents` merges only repeats, and keeps the steps before the download's result.
        this.history = foldEvents(rows.map((row) => ({ ...row, task: null })));
      }),
      onMessage("task_removed", () => {
        this.removed = true;
      }),
    ];
    this.unsubscribe = () => subscriptions.forEach((stop) => stop());
  },
  mounted() {
    this.$emit("ready");
  },
  unmounted() {
    this.unsubscribe();
  },
  watch: {
    // The server does the search, because the browser has only the first files of a large torrent.
    search(text) {
      clearTimeout(this.searchTimer);
      this.searchTimer = setTimeout(() => this.$emit("find", { text }), SEARCH_DELAY_MS);
    },
    // Add a point to the speed chart for each push, even if the speed stays the same. While the task has not arrived,
    // ask for it again with every third push.
    "state.sequence"(now, before) {
      if (!this.task) {
        this.pushesWithoutTask += 1;
        if (this.pushesWithoutTask % 3 === 0) this.$emit("ready");
        return;
      }
      const seconds = before ? Math.min(now - before, SPEED_POINTS) : 1;
      this.speeds = [...this.speeds, ...Array.from({ length: seconds }, () => this.task.speed)].slice(-SPEED_POINTS);
    },
  },
  computed: {
    // The details of the download while it has no finished files yet; otherwise null.
    live() {
      return this.task.file_count ? null : this.details;
    },
    chart() {
      return sparkline(this.speeds.length ? this.speeds : [this.task.speed], 600, 72);
    },
    // The actions for the buttons and the menu,
    // without those that the error message or the choice of files already offers.
    otherActions() {
      const offered = this.task.file_choice === "ready" ? ["resume"] : this.task.advice?.actions;
      return this.task.actions.filter((action) => !offered?.includes(action));
    },
    visibleActions() {
      const first = this.otherActions.slice(0, VISIBLE_ACTIONS);
      const isFinished = DOWNLOADED.includes(this.task.status);
      return isFinished ? first.filter((id) => BESIDE_DOWNLOAD.includes(id)) : first;
    },
    menu() {
      const actions = this.otherActions.filter((id) => !this.visibleActions.includes(id));
      return actions.map((id) => ({
        id,
        text: actionText(id, this.task),
        icon: this.icons[id],
        danger: id === "remove" || id === "delete",
        separator: id === "remove",
      }));
    },
    pill: ({ task }) => statusPill(task, task.icon, task.tone),
    reason: ({ task }) => translate(task.reason),
    seeding: ({ task }) => [task.seeding?.text, task.seeding?.note].filter(Boolean).map(translate).join(" "),
    sizeText() {
      const { done, total, status } = this.task;
      if (status === "completed" || this.task.delivery?.waits) return format.size(total);
      return total ? `${format.size(done)} ${t("of", { size: totalSize(this.task) })}` : format.size(done);
    },
    // Whether data should be arriving, so that a download without speed is stalled.
    expectsData: ({ task }) => task.status === "downloading" && !task.verifying && !task.file_choice && !task.group,
    timeLeft() {
      return timeLeft(this.task);
    },
    facts() {
      const task = this.task;
      const facts = [
        { name: t("task.folder"), text: task.dir || t("task.folder_top"), mono: !!task.dir },
        {
          name: t("task.added"),
          text: format.dateTime(task.created),
          title: new Date(task.created * 1000).toISOString(),
        },
        { name: t("task.changed"), text: format.ago(state.now - task.updated) },
      ];
      const targets = task.deliver_to ? [targetName(task.deliver_to)] : task.keepers;
      if (targets.length) facts.unshift({ name: t("save_to.label"), text: targets.join(", ") });
      if (task.file_count)
        facts.push(
          { name: t("task.from_internet"), text: format.size(task.internet_bytes) },
          { name: t("task.from_home"), text: format.size(task.home_bytes), title: t("task.from_home_help") },
        );
      if (task.source?.revision) facts.push({ name: t("folder.revision"), text: task.source.revision, mono: true });
      for (const name of ["include", "exclude"].filter((kind) => task.source?.[kind].length))
        facts.push({ name: t(`folder.patterns.${name}`), text: task.source[name].join(", "), mono: true });
      if (task.cache_problem) facts.push({ name: t("hf_cache.title"), text: translate(task.cache_problem) });
      if (task.sync) facts.push(...syncFacts(task));
      for (const [name, text] of task.limits) facts.push({ name: t(`option.${name}`), text });
      if (task.unsynced)
        facts.push({ name: t("map.title"), text: t("tasks.unsynced"), title: t("tasks.unsynced_help") });
      if (task.only_node) facts.push({ name: t("task.pinned"), text: task.only_node });
      if (task.wanted_copies) facts.push({ name: t("add.copies"), text: targetName(String(task.wanted_copies)) });
      if (task.not_before > state.now)
        facts.push({ name: t("task.not_before"), text: format.dateTime(task.not_before) });
      if (task.checksum) facts.push({ name: t("task.checksum"), text: task.checksum, mono: true });
      if (task.info_hash) facts.push({ name: t("task.hash"), text: task.info_hash, mono: true });
      const secrets = task.secrets.map((name) => /^header (.*)/.exec(name)?.[1] ?? t("task.secret_login"));
      for (const text of new Set(secrets)) facts.push({ name: t("task.secret"), text });
      if (task.trusted_hosts) facts.push({ name: t("task.trust.hosts"), text: task.trusted_hosts });
      for (const option of task.options) facts.push({ name: t("task.option"), text: option.join("="), mono: true });
      return [...facts, { name: t("task.id"), text: task.id, mono: true }];
    },
    // The URL that opens the file in the browser, or "". A single file can be played even while it downloads.
    viewLink({ task, live }) {
      if (!live?.running || live.file_count !== 1) return viewUrl(task);
      const [path, length] = live.files[0] || [];
      return length && isViewable(path) ? `${fileUrl(task.id, 1)}?inline=true` : "";
    },
    listsFiles: ({ task, isFiltered, fileCount }) => !task.file_choice && !task.group && (isFiltered || fileCount > 1),
    fileLink() {
      return downloadUrl(this.task);
    },
    downloadLabel: ({ task }) => t(task.group || task.file_count > 1 ? "files.download_zip" : "files.download"),
    away() {
      return awayText(this.task);
    },
    isFiltered: ({ details }) => Number.isInteger(details?.match_count),
    files() {
      const published = this.isFiltered || this.details?.published.length ? this.details.published : this.task.files;
      if (!this.live?.files.length)
        return published.map(([path, length, number], index) => ({
          path,
          length,
          percent: 100,
          selected: true,
          link: this.fileLink && fileUrl(this.task.id, number ?? index + 1),
        }));
      return this.live.files.map(([path, length, done, selected]) => ({
        path,
        length,
        percent: length ? Math.min(100, (100 * done) / length) : 0,
        selected,
      }));
    },
    shownFiles: ({ files, allFiles }) => (allFiles ? files : files.slice(0, VISIBLE_ROWS)),
    shownLinks: ({ links, allLinks }) => (allLinks ? links : links.slice(0, VISIBLE_ROWS)),
    fileCount() {
      if (this.isFiltered) return this.details.match_count;
      return this.live?.files.length ? this.live.file_count : this.task.file_count;
    },
    fileCountText({ files, fileCount }) {
      if (fileCount > files.length) return t("task.files_more", { shown: files.length, n: fileCount });
      return format.count(fileCount);
    },
    // The links of the task, and other servers that send data.
    links() {
      const speeds = new Map(this.live?.servers || []);
      const own = new Set(this.task.links);
      const others = [...speeds.keys()].filter((link) => !own.has(link));
      const all = [...own, ...others].map((link) => ({ link, speed: speeds.get(link) }));
      // In a long list, the servers that send data come first.
      return all.length > VISIBLE_ROWS ? [...all.filter((row) => row.speed), ...all.filter((row) => !row.speed)] : all;
    },
  },
  methods: {
    t,
    translate,
    url,
    count: format.count,
    size: format.size,
    percent: format.percent,
    speed: format.speed,
    duration: format.duration,
    dateTime: format.dateTime,
    age: (at) => format.age(Math.max(0, state.now - at)),
    actionText,
    deliveryText,
    groupProgress,
    isLost,
    saveFiles,
    nodeName,
    fileSizeText(file) {
      if (!file.selected) return t("task.unselected");
      if (!file.length) return "";
      const size = format.size(file.length);
      const isRunning = this.live?.running && file.percent < 100;
      return isRunning ? t("task.file_part", { percent: format.percent(file.percent), size }) : size;
    },
    failureTitle({ attempt, node }) {
      return attempt === null ? t("task.no_connection", { node }) : t("task.failed_attempt", { attempt, node });
    },
    isSafe: (link) => SAFE_LINK.test(link),
    run(action) {
      this.$emit("action", { action });
    },
    copy: copyAndConfirm,
  },
  template,
};
