<template>
  <div v-if="removed" class="ac-card ac-empty">
    <Icon name="trash-2" />
    <b>{{ t('task.removed') }}</b>
    <p>{{ t('task.removed_text') }}</p>
    <a class="ac-button" :href="url('/downloads')">{{ t('task.all') }}</a>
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
              <Icon name="zap" />{{ t('priority.' + task.priority) }}
            </span>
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
              <Icon name="download" />{{ t('files.download') }}
            </button>
            <a v-if="viewLink" class="ac-button" target="_blank" :href="viewLink">
              <Icon name="eye" />{{ t('files.open') }}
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
          <b v-else-if="isLost(task)" class="ac-task-percent ac-in-words">{{ t('task.lost') }}</b>
          <b v-else-if="task.total || task.group || task.status === 'completed'" class="ac-task-percent ac-num">
            {{ percent(task.percent) }}
          </b>
          <b v-else class="ac-task-percent ac-in-words">{{ t('task.unknown_size') }}</b>
          <span v-if="task.total || task.done" class="ac-muted ac-num">{{ sizeText }}</span>
          <span v-if="task.group" class="ac-tag ac-num"><Icon name="folder" />{{ groupProgress(task) }}</span>
          <span class="ac-task-speed">
            <template v-if="task.speed >= 1">
              <b class="ac-num">{{ speed(task.speed) }}</b>
              <small v-if="timeLeft !== '—'">{{ t('task.left', { time: timeLeft }) }}</small>
            </template>
            <small v-else-if="expectsData">{{ t('task.stalled') }}</small>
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
            <small>{{ t(task.advice.text) }}</small>
          </div>
          <button
            v-for="(action, i) in task.advice.actions"
            :key="action"
            type="button"
            :class="['ac-button', !i && 'ac-primary']"
            @click="run(action)"
          >
            <Icon :name="icons[action]" />{{ t('task.do.' + action) }}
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
            {{ t('task.speed') }} <small>{{ t('task.speed_span', { time: duration(speeds.length || 1) }) }}</small>
          </h2>
          <svg class="ac-task-chart" viewBox="0 0 600 72" preserveAspectRatio="none" aria-hidden="true">
            <path :d="chart.area" />
            <path :d="chart.line" />
          </svg>
        </template>
        <template v-if="live && live.cells">
          <h2>
            {{ t('task.pieces') }}
            <small>{{ t('task.pieces_of', { n: live.pieces, size: size(live.piece_length) }) }}</small>
          </h2>
          <div class="ac-pieces" role="img" :aria-label="t('task.pieces_label', { percent: Math.floor(task.percent) })">
            <i v-for="(level, i) in live.cells" :key="i" :class="'ac-piece-' + level"></i>
          </div>
        </template>
      </section>
      <section v-if="task.skipped.length" class="ac-card ac-task-skipped">
        <div class="ac-card-head">
          <h2>{{ t('folder.skipped') }}</h2>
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
            <h2>{{ t('task.files') }}</h2>
            <small v-if="fileCount > 1">{{ fileCountText }}</small>
            <button
              v-if="live?.selectable && task.actions.includes('edit')"
              type="button"
              class="ac-button"
              @click="$emit('choose')"
            >
              {{ t('task.choose_files') }}
            </button>
          </div>
          <input
            v-if="search || isFiltered || files.length > visibleRows"
            v-model.trim="search"
            type="search"
            class="ac-input"
            :placeholder="t('picker.search')"
            :aria-label="t('picker.search')"
          >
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
            {{ allFiles ? t('task.show_fewer') : t('task.show_all', { n: files.length }) }}
          </button>
          <p v-if="isFiltered && !files.length" class="ac-task-note">{{ t('picker.matches', { n: 0 }) }}</p>
        </template>
        <template v-if="links.length">
          <div class="ac-card-head">
            <h2>{{ t('task.links') }}</h2>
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
              <span class="ac-num ac-muted">{{ source.speed ? speed(source.speed) : '' }}</span>
            </li>
          </ul>
          <button
            v-if="links.length > visibleRows"
            type="button"
            class="ac-show-more"
            :aria-expanded="allLinks ? 'true' : 'false'"
            @click="allLinks = !allLinks"
          >
            {{ allLinks ? t('task.show_fewer') : t('task.show_all', { n: links.length }) }}
          </button>
        </template>
      </section>
      <TorrentCard v-if="torrent" :task="task" :live="torrent" />
      <section v-if="task.failures.length" class="ac-card ac-task-failures">
        <div class="ac-card-head">
          <h2>{{ t('task.failures') }}</h2>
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
          <h2>{{ t('task.facts') }}</h2>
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
          <h2>{{ t('task.history') }}</h2>
        </div>
        <ul v-if="history && history.length" class="ac-list">
          <li v-for="entry in history" :key="entry.seq">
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
          <p>{{ t('task.no_history') }}</p>
        </div>
        <div v-else class="ac-skeleton"></div>
      </section>
    </div>
  </div>
</template>
