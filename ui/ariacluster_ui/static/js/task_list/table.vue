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
        <Icon name="network" />{{ t('map.filter') }}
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
      <span class="ac-muted">{{ t('tasks.attention.text') }}</span>
      <button v-if="withoutTarget.length" type="button" class="ac-button" @click="run('save_to', withoutTarget)">
        <Icon name="hard-drive" />{{ t('tasks.attention.save_to', { n: withoutTarget.length }) }}
      </button>
      <button type="button" class="ac-button ac-primary" @click="retryAll">
        <Icon name="rotate-ccw" />{{ t('tasks.attention.retry') }}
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
            >
          </span>
          <ColumnHeaders :sort="sort" :finished="finished" @sort="sortByColumn" />
          <span role="columnheader" class="ac-td-actions">
            <span class="ac-visually-hidden">{{ t('tasks.col.actions') }}</span>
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
        <b>{{ t('tasks.load_failed') }}</b>
        <p>{{ error }}</p>
        <div class="ac-empty-actions">
          <button type="button" class="ac-button" @click="requestView">{{ t('tasks.try_again') }}</button>
          <button v-if="filtered" type="button" class="ac-button ac-subtle" @click="clearFilter">
            {{ t('filter.clear') }}
          </button>
        </div>
      </div>
      <div v-else-if="loaded && !rows.length && show === 'attention' && refusedLogins.length" class="ac-empty">
        <Icon name="triangle-alert" />
        <b>{{ t('tasks.login_refused') }}</b>
        <p v-for="text in refusedLogins" :key="text">{{ text }}</p>
      </div>
      <div v-else-if="loaded && !rows.length && filtered" class="ac-empty">
        <Icon name="search" />
        <b>{{ search ? t('tasks.no_match_for', { q: search }) : t('tasks.no_match') }}</b>
        <p>{{ t('tasks.no_match_text') }}</p>
        <button type="button" class="ac-button" @click="clearFilter">{{ t('filter.clear') }}</button>
      </div>
      <div v-else-if="loaded && !rows.length && state.summary.tasks_total" class="ac-empty">
        <Icon :name="(icons[show] || icons[tabs[show][0]])?.[0] || 'inbox'" />
        <b>{{ t('tasks.none.' + show) }}</b>
        <p>{{ t('tasks.none.' + show + '.text') }}</p>
      </div>
      <div v-else-if="loaded && !rows.length" class="ac-empty">
        <Icon name="download" />
        <b>{{ t('fastest.empty') }}</b>
        <p>{{ t('fastest.empty_text') }}</p>
        <code class="ac-code">{{ t('fastest.command') }}</code>
      </div>
      <div v-else-if="!loaded" class="ac-list-skeleton"><i v-for="n in 12" :key="n"></i></div>
      <nav v-if="rows.length" class="ac-pager" :aria-label="t('tasks.pages')">
        <span class="ac-muted ac-num">
          {{ t('tasks.range', { from: first + 1, to: first + rows.length, n: total }) }}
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
    <Transition name="ac-bulk">
      <div v-if="selectedCount" class="ac-bulk" role="toolbar" :aria-label="t('tasks.bulk_actions')">
        <b class="ac-num" aria-live="polite">{{ t('tasks.selected', { n: selectedCount }) }}</b>
        <button
          v-if="!pageSelected && !allMatching"
          type="button"
          class="ac-button ac-subtle ac-all"
          @click="togglePage"
        >
          {{ t('tasks.select_all_page') }}
        </button>
        <button
          v-if="pageSelected && !allMatching && total > rows.length"
          type="button"
          class="ac-button ac-subtle ac-all"
          @click="allMatching = true"
        >
          {{ t('tasks.select_all', { n: total }) }}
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
