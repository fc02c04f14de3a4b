<template>
  <section class="ac-card" :aria-label="t('fastest.title')">
    <div class="ac-card-head">
      <h2>{{ t('fastest.title') }}</h2>
      <small>{{ others }}</small>
      <a class="ac-more-link" :href="url('/downloads')">{{ t('fastest.all') }}<Icon name="chevron-right" /></a>
    </div>
    <ul v-if="rows.length" class="ac-list">
      <li v-for="row in rows" :key="row.id">
        <a class="ac-download-row" :href="url('/downloads/' + row.id)">
          <span>
            <b class="ac-truncate"><bdi>{{ row.name }}</bdi></b>
            <span class="ac-download-progress">
              <span class="ac-bar"><i :style="{ width: row.percent + '%' }"></i></span>
              <span>{{ progress(row) }}</span>
            </span>
          </span>
          <svg class="ac-sparkline" viewBox="0 0 96 24" preserveAspectRatio="none" aria-hidden="true">
            <path :d="row.line.line" />
            <path :d="row.line.area" />
          </svg>
          <span class="ac-download-speed">
            <b>{{ row.verifying ? t('state.verifying') : speed(row.speed) }}</b>
            <small v-if="!row.verifying">{{ row.timeLeft }}</small>
          </span>
          <NodeChip v-if="row.node" :id="row.node" />
        </a>
      </li>
    </ul>
    <div v-else-if="delivering" class="ac-empty">
      <Icon name="arrow-right" />
      <b>{{ t('fastest.undelivered', { n: delivering }) }}</b>
      <a class="ac-button" :href="url('/downloads?show=delivering')">{{ t('fastest.show_undelivered') }}</a>
    </div>
    <div v-else class="ac-empty">
      <Icon name="download" />
      <b>{{ t('fastest.idle') }}</b>
    </div>
  </section>
</template>
