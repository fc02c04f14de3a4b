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
            <b v-if="row.verifying">{{ t('state.verifying') }}</b>
            <b v-else-if="row.note && !row.speed">{{ t('fastest.stalled') }}</b>
            <template v-else>
              <b>{{ speed(row.speed) }}</b>
              <small>{{ row.timeLeft }}</small>
            </template>
          </span>
          <NodeChip v-if="row.node" :id="row.node" />
          <small v-if="row.note" class="ac-download-note">{{ row.note }}</small>
        </a>
      </li>
    </ul>
    <div v-else class="ac-empty">
      <Icon name="download" />
      <b>{{ t('fastest.idle') }}</b>
    </div>
  </section>
</template>
