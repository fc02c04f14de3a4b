<template>
  <div class="ac-statistics">
    <div v-if="statistics?.days.length" class="ac-columns">
      <section class="ac-card ac-days">
        <div class="ac-card-head">
          <h2>{{ t('statistics.per_day') }}</h2>
          <div v-if="hasTags" class="ac-segments">
            <button
              v-for="name in groups"
              :key="name"
              type="button"
              :aria-pressed="by === name"
              @click="setQuery({ by: name })"
            >
              {{ t('statistics.by.' + name) }}
            </button>
          </div>
          <div class="ac-segments">
            <button v-for="n in spans" :key="n" type="button" :aria-pressed="span === n" @click="setQuery({ span: n })">
              {{ t('statistics.days', { n }) }}
            </button>
          </div>
        </div>
        <div v-if="!highest" class="ac-empty">
          <Icon name="chart" />
          <b>{{ t('statistics.none.' + by, { n: span }) }}</b>
        </div>
        <div v-else class="ac-days-plot" dir="ltr">
          <div class="ac-days-scale">
            <small v-for="bytes in scale" :key="bytes" class="ac-num">{{ size(bytes) }}</small>
          </div>
          <svg
            :style="{ '--steps': scale.length - 1 }"
            :viewBox="'0 0 ' + span + ' 100'"
            preserveAspectRatio="none"
            role="img"
            :aria-label="t('statistics.per_day')"
            @pointermove="point"
            @pointerdown="point"
            @mouseleave="pointed = null"
          >
            <rect v-if="pointed !== null" :x="pointed" width="1" height="100" />
            <path v-for="bar in bars" :key="bar.name" :d="bar.path" :fill="bar.fill" />
          </svg>
        </div>
        <p v-if="highest" dir="ltr">
          <small>{{ date(days[0].day) }}</small>
          <small>{{ t('day.today') }}</small>
        </p>
      </section>
      <section class="ac-card ac-totals">
        <div class="ac-card-head">
          <h2>{{ totals.title }}</h2>
          <small>{{ size(totals.all) }}</small>
        </div>
        <div v-for="row in totals.rows" :key="row.name" class="ac-usage">
          <bdi class="ac-truncate">{{ row.name || t('statistics.others') }}</bdi>
          <span class="ac-num">{{ size(row.total) }}</span>
          <span class="ac-bar">
            <i :style="{ width: 100 * row.total / (totals.all || 1) + '%', background: row.fill }"></i>
          </span>
        </div>
      </section>
    </div>
    <section v-if="statistics && showsUplinks" class="ac-card ac-uplinks">
      <div class="ac-card-head">
        <h2>{{ t('statistics.month') }}</h2>
        <small>{{ t('statistics.resets', { day: date(statistics.resets_on) }) }}</small>
        <a class="ac-more-link" :href="url('/settings?focus=data_cap')">
          {{ t('statistics.set_cap') }}<Icon name="chevron-right" />
        </a>
      </div>
      <div v-for="uplink in statistics.uplinks" :key="uplink.name" class="ac-usage">
        <span class="ac-truncate">
          <b>{{ uplinkName(uplink) }}</b>{{ ' ' }}<bdi class="ac-muted">{{ uplink.nodes.join(', ') }}</bdi>
        </span>
        <span class="ac-num">{{ size(uplink.used) }} {{ uplink.cap ? t('of', { size: size(uplink.cap) }) : '' }}</span>
        <span v-if="uplink.cap" :class="['ac-bar', uplink.used >= uplink.cap && 'ac-tone-error']">
          <i :style="{ width: 100 * uplink.used / uplink.cap + '%' }"></i>
        </span>
      </div>
    </section>
  </div>
</template>
