<template>
  <section class="ac-card ac-task-files ac-group-files" :aria-busy="loading">
    <div class="ac-card-head">
      <h2>{{ t('task.files') }}</h2>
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
        {{ t('folder.state.' + tab) }}<small v-if="counts[tab]">{{ count(counts[tab]) }}</small>
      </button>
    </div>
    <input
      v-if="hasSearch"
      v-model.trim="searchText"
      type="search"
      class="ac-input"
      :placeholder="t('picker.search')"
      :aria-label="t('picker.search')"
    >
    <p v-if="error" class="ac-task-note" role="alert">{{ error }}</p>
    <div v-else-if="!page" class="ac-skeleton"></div>
    <p v-else-if="!page.rows.length" class="ac-task-note">{{ t('picker.matches', { n: 0 }) }}</p>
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
            {{ t('folder.state.' + file.status) }}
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
