<template>
  <section class="ac-card ac-feed" :aria-label="t('nav.activity')">
    <div class="ac-card-head">
      <h2>{{ t('nav.activity') }}</h2>
      <a class="ac-more-link" :href="url(node ? '/activity?node=' + node : '/activity')">
        {{ t('activity.view_all') }}<Icon name="chevron-right" />
      </a>
    </div>
    <ul v-if="rows.length" class="ac-list">
      <li v-for="row in rows" :key="row.seq">
        <component :is="row.to ? 'a' : 'div'" :href="row.to ? url(row.to) : null" class="ac-feed-row">
          <span :class="'ac-icon-tile ac-tone-' + row.tone"><Icon :name="row.icon" /></span>
          <EventText :line="row" />
          <time :datetime="new Date(row.at * 1000).toISOString()">{{ age(row) }}</time>
        </component>
      </li>
    </ul>
    <div v-else class="ac-empty">
      <Icon name="activity" />
      <b>{{ t('activity.empty') }}</b>
      <p>{{ t('activity.empty_text') }}</p>
    </div>
  </section>
</template>
