<script>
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
} from "@/index.js";
import { foldEvents } from "@/activity/outcomes.js";
import { copyAndConfirm } from "@/controls/copyable.js";
import { targetName } from "@/controls/save_to.js";
import { awayText, downloadUrl, isLost, isViewable, viewUrl } from "@/files/copies.js";
import { saveFiles } from "@/files/save.js";
import { actionText, deliveryText, groupProgress, statusPill, timeLeft, totalSize } from "@/task_list/cells.js";
import { DOWNLOADED } from "@/task_states.js";
import EventText from "@/activity/EventText.vue";
import CopiesCard from "@/files/CopiesCard.vue";
import FileRow from "@/task_page/FileRow.vue";
import FirstFileChoice from "@/task_page/FirstFileChoice.vue";
import GroupChanges from "@/controls/GroupChanges.vue";
import GroupFiles from "@/task_page/GroupFiles.vue";
import NodeShares from "@/task_page/NodeShares.vue";
import TorrentCard from "@/task_page/TorrentCard.vue";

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
};
</script>

<template>
  <div v-if="removed" class="ac-card ac-empty">
    <Icon name="trash-2" />
    <b>{{ t("task.removed") }}</b>
    <p>{{ t("task.removed_text") }}</p>
    <a class="ac-button" :href="url('/downloads')">{{ t("task.all") }}</a>
  </div>
  <div v-else-if="!task" class="ac-skeleton ac-task-skeleton"></div>
  <div v-else class="ac-task">
    <div class="ac-task-main">
      <FirstFileChoice v-if="task.file_choice" :task="task" :choice="details?.choice" @start="$emit('start', $event)" />
      <section class="ac-card ac-task-summary" :aria-label="t('task.progress')">
        <div class="ac-task-top">
          <span class="ac-tags">
            <span :class="'ac-pill ac-tone-' + pill.tone"><Icon :name="pill.icon" />{{ pill.text }}</span>
            <span v-if="task.priority !== 'normal'" class="ac-tag">
              <Icon name="zap" />{{ t("priority." + task.priority) }}
            </span>
            <span v-if="task.shared_until > state.now" class="ac-tag"
              ><Icon name="external-link" />{{ t("task.share.active", { time: dateTime(task.shared_until) }) }}</span
            >
            <span v-for="tag in task.tags" :key="tag" class="ac-tag">
              <Icon name="tag" />
              <bdi class="ac-truncate">{{ tag }}</bdi>
            </span>
          </span>
          <span class="ac-task-actions">
            <a
              v-if="fileLink"
              class="ac-button ac-primary"
              download
              :href="fileLink"
              @click.prevent="saveFiles(fileLink)"
            >
              <Icon name="download" />{{ downloadLabel }}
            </a>
            <button v-else-if="away" type="button" class="ac-button" disabled>
              <Icon name="download" />{{ t("files.download") }}
            </button>
            <a v-if="viewLink" class="ac-button" target="_blank" :href="viewLink">
              <Icon name="eye" />{{ t("files.open") }}
            </a>
            <button
              v-for="action in visibleActions"
              :key="action"
              type="button"
              :class="['ac-button', ['remove', 'delete'].includes(action) && 'ac-danger']"
              @click="run(action)"
            >
              <Icon :name="icons[action]" />{{ actionText(action, task) }}
            </button>
            <Menu v-if="menu.length" :items="menu" :label="t('task.menu')" @pick="run" />
          </span>
        </div>
        <div class="ac-task-status">
          <b v-if="task.delivery" class="ac-task-percent ac-in-words">{{ deliveryText(task) }}</b>
          <b v-else-if="isLost(task)" class="ac-task-percent ac-in-words">{{ t("task.lost") }}</b>
          <b v-else-if="task.total || task.group || task.status === 'completed'" class="ac-task-percent ac-num">
            {{ percent(task.percent) }}
          </b>
          <b v-else class="ac-task-percent ac-in-words">{{ t("task.unknown_size") }}</b>
          <span v-if="task.total || task.done" class="ac-muted ac-num">{{ sizeText }}</span>
          <span v-if="task.group" class="ac-tag ac-num"><Icon name="folder" />{{ groupProgress(task) }}</span>
          <span class="ac-task-speed">
            <template v-if="task.speed >= 1">
              <b class="ac-num">{{ speed(task.speed) }}</b>
              <small v-if="timeLeft !== '—'">{{ t("task.left", { time: timeLeft }) }}</small>
            </template>
            <small v-else-if="expectsData">{{ t("task.stalled") }}</small>
            <NodeChip v-if="task.node" :id="task.node" link />
          </span>
        </div>
        <div
          :class="'ac-bar ac-tone-' + (task.status === 'downloading' ? 'accent' : pill.tone)"
          role="progressbar"
          :aria-label="t('task.progress')"
          aria-valuemin="0"
          aria-valuemax="100"
          :aria-valuenow="Math.floor(task.percent)"
        >
          <i :style="{ width: task.percent + '%' }"></i>
        </div>
        <div v-if="task.advice" class="ac-task-error" role="status">
          <Icon name="circle-alert" />
          <div>
            <p>{{ reason }}</p>
            <dl v-if="task.actual_checksum">
              <dt>{{ t("task.checksum.expected") }}</dt>
              <dd class="ac-mono">{{ task.checksum }}</dd>
              <dt>{{ t("task.checksum.found") }}</dt>
              <dd class="ac-mono">{{ task.actual_checksum }}</dd>
            </dl>
            <small>{{ t(task.advice.text) }}</small>
          </div>
          <button
            v-for="(action, i) in task.advice.actions"
            :key="action"
            type="button"
            :class="['ac-button', !i && 'ac-primary']"
            @click="run(action)"
          >
            <Icon :name="icons[action]" />{{ t("task.do." + action) }}
          </button>
        </div>
        <p v-if="away || (reason && !task.advice)" class="ac-task-reason">
          <Icon name="info" />
          <span>{{ away || reason }}</span>
        </p>
        <p v-if="seeding" class="ac-task-reason">
          <Icon name="arrow-up" />
          <span>{{ seeding }}</span>
        </p>
        <NodeShares v-if="task.status === 'downloading' && live?.nodes.length" :nodes="live.nodes" />
        <template v-if="task.status === 'downloading' && task.speed >= 1">
          <h2>
            {{ t("task.speed") }} <small>{{ t("task.speed_span", { time: duration(speeds.length || 1) }) }}</small>
          </h2>
          <svg class="ac-task-chart" viewBox="0 0 600 72" preserveAspectRatio="none" aria-hidden="true">
            <path :d="chart.area" />
            <path :d="chart.line" />
          </svg>
        </template>
        <template v-if="live && live.cells">
          <h2>
            {{ t("task.pieces") }}
            <small>{{ t("task.pieces_of", { n: live.pieces, size: size(live.piece_length) }) }}</small>
          </h2>
          <div class="ac-pieces" role="img" :aria-label="t('task.pieces_label', { percent: Math.floor(task.percent) })">
            <i v-for="(level, i) in live.cells" :key="i" :class="'ac-piece-' + level"></i>
          </div>
        </template>
      </section>
      <section v-if="task.skipped.length" class="ac-card ac-task-skipped">
        <div class="ac-card-head">
          <h2>{{ t("folder.skipped") }}</h2>
        </div>
        <GroupChanges :rows="task.skipped" />
      </section>
      <GroupFiles
        v-if="task.group"
        :task="task"
        @view="$emit('files', $event)"
        @share="$emit('action', { action: 'share', file: $event })"
      />
      <CopiesCard
        v-if="task.copies.length"
        :copies="task.copies"
        @copy="copy"
        @remove="$emit('action', { action: 'remove_copy', node: $event })"
      />
      <section v-if="listsFiles || links.length" class="ac-card ac-task-files">
        <template v-if="listsFiles">
          <div class="ac-card-head">
            <h2>{{ t("task.files") }}</h2>
            <small v-if="fileCount > 1">{{ fileCountText }}</small>
            <button
              v-if="live?.selectable && task.actions.includes('edit')"
              type="button"
              class="ac-button"
              @click="$emit('choose')"
            >
              {{ t("task.choose_files") }}
            </button>
          </div>
          <input
            v-if="search || isFiltered || files.length > visibleRows"
            v-model.trim="search"
            type="search"
            class="ac-input"
            :placeholder="t('picker.search')"
            :aria-label="t('picker.search')"
          />
          <ul v-if="files.length" class="ac-list">
            <FileRow
              v-for="file in shownFiles"
              :key="file.path"
              :path="file.path"
              :link="file.link || ''"
              :finished="file.percent === 100"
              :class="!file.selected && 'ac-unselected'"
            >
              <span class="ac-num ac-muted">{{ fileSizeText(file) }}</span>
            </FileRow>
          </ul>
          <button
            v-if="files.length > visibleRows"
            type="button"
            class="ac-show-more"
            :aria-expanded="allFiles ? 'true' : 'false'"
            @click="allFiles = !allFiles"
          >
            {{ allFiles ? t("task.show_fewer") : t("task.show_all", { n: files.length }) }}
          </button>
          <p v-if="isFiltered && !files.length" class="ac-task-note">{{ t("picker.matches", { n: 0 }) }}</p>
        </template>
        <template v-if="links.length">
          <div class="ac-card-head">
            <h2>{{ t("task.links") }}</h2>
            <small v-if="links.length > 1">{{ count(links.length) }}</small>
            <button
              v-if="task.links.length"
              type="button"
              class="ac-icon-button"
              :aria-label="t('task.do.copy_link')"
              :title="t('task.do.copy_link')"
              @click="copy(task.links.join('\n'))"
            >
              <Icon name="copy" />
            </button>
          </div>
          <ul class="ac-list">
            <li v-for="source in shownLinks" :key="source.link" class="ac-file">
              <Icon :name="source.link.startsWith('magnet:') ? 'magnet' : 'globe'" />
              <a
                v-if="isSafe(source.link)"
                class="ac-truncate ac-mono"
                :href="source.link"
                target="_blank"
                rel="noopener noreferrer"
                :title="source.link"
              >
                <bdi>{{ source.link }}</bdi>
              </a>
              <bdi v-else class="ac-truncate ac-mono" :title="source.link">{{ source.link }}</bdi>
              <span class="ac-num ac-muted">{{ source.speed ? speed(source.speed) : "" }}</span>
            </li>
          </ul>
          <button
            v-if="links.length > visibleRows"
            type="button"
            class="ac-show-more"
            :aria-expanded="allLinks ? 'true' : 'false'"
            @click="allLinks = !allLinks"
          >
            {{ allLinks ? t("task.show_fewer") : t("task.show_all", { n: links.length }) }}
          </button>
        </template>
      </section>
      <TorrentCard v-if="torrent" :task="task" :live="torrent" />
      <section v-if="task.failures.length" class="ac-card ac-task-failures">
        <div class="ac-card-head">
          <h2>{{ t("task.failures") }}</h2>
        </div>
        <ul class="ac-list">
          <li v-for="failure in task.failures" :key="failure.attempt + ':' + failure.at" class="ac-failure">
            <span class="ac-icon-tile ac-tone-error"><Icon name="x" /></span>
            <p>
              <b>{{ failureTitle(failure) }}</b>
              <span>{{ translate(failure.text) }}</span>
              <small v-if="failure.detail" class="ac-faint">{{ failure.detail }}</small>
            </p>
            <time>{{ age(failure.at) }}</time>
          </li>
        </ul>
      </section>
    </div>
    <div class="ac-task-side">
      <section class="ac-card ac-task-facts">
        <div class="ac-card-head">
          <h2>{{ t("task.facts") }}</h2>
        </div>
        <dl class="ac-facts">
          <div v-for="(fact, i) in facts" :key="i">
            <dt>{{ fact.name }}</dt>
            <dd :class="['ac-clamp', fact.mono && 'ac-mono']" :title="fact.title || fact.text">{{ fact.text }}</dd>
          </div>
        </dl>
      </section>
      <section class="ac-card ac-task-history" tabindex="0" :aria-label="t('task.history')">
        <div class="ac-card-head">
          <h2>{{ t("task.history") }}</h2>
        </div>
        <ul v-if="history && history.length" class="ac-list">
          <li v-for="entry in history" :key="entry.key">
            <div class="ac-feed-row">
              <span :class="'ac-icon-tile ac-tone-' + entry.tone"><Icon :name="entry.icon" /></span>
              <EventText :line="entry" />
              <time :datetime="new Date(entry.at * 1000).toISOString()" :title="dateTime(entry.at)">
                {{ age(entry.at) }}
              </time>
            </div>
          </li>
        </ul>
        <div v-else-if="history" class="ac-empty">
          <p>{{ t("task.no_history") }}</p>
        </div>
        <div v-else class="ac-skeleton"></div>
      </section>
    </div>
  </div>
</template>
