<template>
  <div class="ac-file-choice">
    <input
      v-if="many"
      v-model.trim="search"
      type="search"
      class="ac-input"
      :placeholder="t('picker.search')"
      :aria-label="t('picker.search')"
      @keydown.enter.prevent
    >
    <div class="ac-file-choice-row">
      <label class="ac-check">
        <input type="checkbox" v-bind="checkbox(matches)" :disabled="!matches.length" @change="select(matches, $event)">
        <b>{{ search ? t('picker.matches', { n: countOf(matches) }) : t('add.all_files') }}</b>
      </label>
      <small class="ac-muted ac-num" aria-live="polite">{{ summary }}</small>
    </div>
    <div class="ac-file-choice-list">
      <div
        v-for="row in rows.slice(0, limit)"
        :key="row.start + ':' + row.path"
        class="ac-file-choice-row"
        :style="{ paddingInlineStart: row.depth * 26 + 'px' }"
      >
        <template v-if="row.isFolder">
          <input
            type="checkbox"
            v-bind="checkbox(row.files)"
            :aria-label="row.name"
            @change="select(row.files, $event)"
          >
          <button type="button" :aria-expanded="row.open ? 'true' : 'false'" @click="toggleFolder(row.path)">
            <Icon :name="row.open ? 'chevron-down' : 'chevron-right'" />
            <bdi>{{ row.name }}</bdi>
            <small class="ac-muted ac-num">{{ t('picker.files', { n: countOf(row.files) }) }}</small>
          </button>
        </template>
        <label v-else class="ac-check">
          <input type="checkbox" v-bind="checkbox(row.files)" @change="select(row.files, $event)">
          <bdi>{{ row.name }}</bdi>
        </label>
        <small class="ac-muted ac-num">{{ size(row.files) }}</small>
      </div>
      <button v-if="rows.length > limit" type="button" class="ac-show-more" @click="showMore">
        {{ t('picker.more') }}
      </button>
    </div>
  </div>
</template>
