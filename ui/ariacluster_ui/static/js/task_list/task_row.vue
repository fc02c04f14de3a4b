<template>
  <div
    role="row"
    :data-task="task.id"
    :class="[
      'ac-tr',
      'ac-status-' + task.status,
      hasTwoLines && 'ac-two-lines',
      isDimmed && 'ac-dimmed',
      hasError && 'ac-with-error',
      selected && 'ac-selected-row',
      current && 'ac-current',
    ]"
  >
    <span role="cell" class="ac-td-check">
      <input
        type="checkbox"
        :checked="selected"
        :aria-label="t('tasks.select', { name: task.name })"
        @click.stop="toggle"
      >
    </span>
    <span role="cell" class="ac-td-name">
      <span class="ac-kind"><Icon :name="kindIcon" /></span>
      <span class="ac-td-text">
        <a class="ac-truncate" :href="url('/downloads/' + task.id)" :title="task.name"><bdi>{{ task.name }}</bdi></a>
        <small class="ac-td-meta">
          <span v-if="task.group && !task.delivery?.waits" class="ac-truncate ac-num">{{ groupProgress(task) }}</span>
          <span v-if="schedule" class="ac-schedule" :title="schedule">
            <Icon name="clock" />
            <span class="ac-truncate">{{ schedule }}</span>
          </span>
          <CopyPills v-if="showCopies" :copies="task.copies" />
          <span v-if="task.unsynced" class="ac-tag" :title="t('tasks.unsynced_help')">
            <Icon name="map-pin" />
            <span class="ac-truncate">{{ t('tasks.unsynced') }}</span>
          </span>
          <span v-if="task.priority !== 'normal'" :class="['ac-tag', 'ac-priority', 'ac-priority-' + task.priority]">
            <Icon name="zap" />{{ t('priority.' + task.priority) }}
          </span>
          <button
            v-for="tag in task.tags.slice(0, 2)"
            :key="tag"
            type="button"
            class="ac-tag"
            :title="t('tasks.only_tag', { tag })"
            @click.stop="$emit('tag', tag)"
          >
            <bdi class="ac-truncate">{{ tag }}</bdi>
          </button>
          <span v-if="task.tags.length > 2" class="ac-desktop-only" :title="task.tags.join(', ')">
            {{ '+' + (task.tags.length - 2) }}
          </span>
          <span class="ac-phone-only ac-truncate ac-num">
            <i v-if="task.node" class="ac-square" :style="{ background: nodeColor(task.node) }"></i>{{ phoneText }}
          </span>
          <span v-if="reason" :class="['ac-truncate', 'ac-reason', hasError && 'ac-danger']" :title="reason">
            {{ reason }}
          </span>
        </small>
      </span>
      <button
        v-if="repair"
        type="button"
        class="ac-button ac-repair"
        :aria-label="actionText(repair, task) + ': ' + task.name"
        @click.stop="$emit('action', repair)"
      >
        {{ actionText(repair, task) }}
      </button>
    </span>
    <span role="cell" class="ac-td-status">
      <span :class="'ac-pill ac-tone-' + pill.tone" :title="pill.text">
        <Icon :name="pill.icon" />
        <span class="ac-pill-text">{{ pill.text }}</span>
      </span>
    </span>
    <ProgressCells :task="task" :tone="pill.tone" :minute="minute" :shows-age="showsAge" />
    <span role="cell" class="ac-td-node" :title="nodeReason"><NodeChip v-if="task.node" :id="task.node" link /></span>
    <span role="cell" class="ac-td-size ac-right ac-num">{{ task.total ? totalSize(task) : '—' }}</span>
    <span role="cell" class="ac-td-actions">
      <a
        v-if="fileLink"
        class="ac-icon-button"
        download
        :href="fileLink"
        :aria-label="t('files.download') + ': ' + task.name"
        :title="t('files.download')"
        @click.stop.prevent="saveFiles(fileLink)"
      >
        <Icon name="download" />
      </a>
      <button
        v-else-if="isAway(task)"
        type="button"
        class="ac-icon-button"
        disabled
        :aria-label="t('files.download') + ': ' + task.name"
        :title="awayText(task)"
      >
        <Icon name="download" />
      </button>
      <button
        v-if="action"
        type="button"
        class="ac-icon-button"
        :aria-label="actionText(action, task) + ': ' + task.name"
        :title="actionText(action, task)"
        @click.stop="$emit('action', action)"
      >
        <Icon :name="actionIcon" />
      </button>
      <button
        type="button"
        class="ac-icon-button ac-desktop-only"
        :aria-label="t('task.do.remove') + ': ' + task.name"
        :title="t('task.do.remove')"
        @click.stop="$emit('action', 'remove')"
      >
        <Icon name="list-x" />
      </button>
      <button
        type="button"
        class="ac-icon-button"
        aria-haspopup="menu"
        :aria-label="t('tasks.menu', { name: task.name })"
        @click.stop="$emit('menu', $event)"
      >
        <Icon name="ellipsis-vertical" />
      </button>
    </span>
  </div>
</template>
