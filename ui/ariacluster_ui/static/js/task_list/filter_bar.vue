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
          {{ t('tasks.show.' + tab) }}<small>{{ count(counts[tab]) }}</small>
        </button>
      </template>
    </div>
    <div class="ac-toolbar-end">
      <label v-if="nodes.length > 1 || node" class="ac-select">
        <span class="ac-visually-hidden">{{ t('tasks.node') }}</span>
        <select class="ac-input" :value="node" @change="$emit('change', { node: $event.target.value })">
          <option value="">{{ t('tasks.any_node') }}</option>
          <option v-for="name in nodes" :key="name" :value="name">{{ name }}</option>
        </select>
      </label>
      <label v-if="tags.length" class="ac-icon-select" :title="t('tasks.tag')">
        <span class="ac-visually-hidden">{{ t('tasks.tag') }}</span>
        <Icon name="tag" />
        <select :value="tag" @change="$emit('change', { tag: $event.target.value })">
          <option value="">{{ t('tasks.any_tag') }}</option>
          <option v-for="name in tags" :key="name" :value="name">{{ name }}</option>
        </select>
      </label>
      <label class="ac-icon-select" :title="t('tasks.sort')">
        <span class="ac-visually-hidden">{{ t('tasks.sort') }}</span>
        <Icon name="arrow-up-down" />
        <select :value="sort" @change="$emit('sort', $event.target.value)">
          <option v-for="order in sorts" :key="order" :value="order">{{ t('tasks.sort.' + order) }}</option>
          <option v-if="!sorts.includes(sort)" :value="sort">{{ t('tasks.sort.column') }}</option>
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
        >
        <kbd class="ac-desktop-only">/</kbd>
      </label>
    </div>
  </div>
</template>
