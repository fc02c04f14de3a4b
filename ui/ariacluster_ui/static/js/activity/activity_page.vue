<template>
  <div class="ac-activity">
    <div class="ac-toolbar">
      <div class="ac-filters" role="group" :aria-label="t('activity.filter')">
        <button
          type="button"
          class="ac-filter"
          :aria-pressed="show ? 'false' : 'true'"
          @click="setQuery({ show: null })"
        >
          {{ t('activity.show.all') }}
        </button>
        <button
          v-for="(kinds, filter) in filters"
          :key="filter"
          type="button"
          class="ac-filter"
          :aria-pressed="show === filter ? 'true' : 'false'"
          @click="setQuery({ show: filter })"
        >
          {{ t('activity.show.' + filter) }}
        </button>
      </div>
      <div class="ac-toolbar-end">
        <label class="ac-select">
          <span class="ac-visually-hidden">{{ t('tasks.node') }}</span>
          <select class="ac-input" :value="node" @change="setQuery({ node: $event.target.value || null })">
            <option value="">{{ t('tasks.any_node') }}</option>
            <option
              v-for="member in Object.values(state.nodes).sort((a, b) => a.name.localeCompare(b.name))"
              :key="member.id"
              :value="member.id"
            >
              {{ member.name }}
            </option>
          </select>
        </label>
      </div>
    </div>
    <section v-for="day in days" :key="day.start" class="ac-card ac-day">
      <div class="ac-card-head">
        <h2>{{ day.name }}</h2>
      </div>
      <ol class="ac-list">
        <li v-for="row in day.rows" :key="row.seq">
          <component :is="row.to ? 'a' : 'div'" :href="row.to ? url(row.to) : null" class="ac-event">
            <time :datetime="new Date(row.at * 1000).toISOString()">{{ time(row.at) }}</time>
            <span :class="'ac-icon-tile ac-tone-' + row.tone"><Icon :name="row.icon" /></span>
            <EventText :line="row" />
            <span v-if="row.client" class="ac-tag" :title="t('activity.requested_by', { client: row.client })">
              <Icon name="user" />
              <bdi class="ac-truncate">{{ row.client }}</bdi>
            </span>
          </component>
        </li>
      </ol>
    </section>
    <div v-if="!rows.length && ended" class="ac-card ac-empty">
      <Icon name="activity" />
      <b>{{ t(show || node ? 'activity.none' : 'activity.empty') }}</b>
      <p>{{ t(show || node ? 'activity.none_text' : 'activity.empty_text') }}</p>
      <button v-if="show || node" type="button" class="ac-button" @click="setQuery({ show: null, node: null })">
        {{ t('filter.clear') }}
      </button>
    </div>
    <div ref="end" class="ac-list-end"><span v-if="rows.length && ended">{{ t('activity.end') }}</span></div>
  </div>
</template>
