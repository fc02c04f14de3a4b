<template>
  <div class="ac-kpis">
    <div v-for="speed in speeds" :key="speed.direction" :class="'ac-card ac-kpi ac-kpi-' + speed.direction">
      <div class="ac-kpi-name">
        <Icon :name="speed.icon" />{{ speed.label }}
      </div>
      <div class="ac-kpi-number">{{ speed.value }}<small>{{ speed.unit }}</small></div>
      <div class="ac-kpi-note">{{ t('kpi.peak', { speed: speed.peak }) }}</div>
      <div class="ac-kpi-sparkline" aria-hidden="true">
        <svg
          class="ac-sparkline"
          viewBox="0 0 200 66"
          preserveAspectRatio="none"
        >
          <path :d="speed.line.line" />
          <path class="ac-area" :d="speed.line.area" />
        </svg>
      </div>
    </div>
    <div class="ac-card ac-kpi" :title="t('kpi.slots_help')">
      <div class="ac-kpi-name"><Icon name="zap" />{{ t('kpi.active') }}</div>
      <div class="ac-kpi-number">
        {{ count(summary.slots_used) }}<small>{{ t('kpi.of_slots', { n: summary.slots_total || 0 }) }}</small>
      </div>
      <div
        class="ac-bar"
        role="img"
        :aria-label="t('kpi.slots_used', { used: summary.slots_used || 0, n: summary.slots_total || 0 })"
      >
        <i :style="{ width: usedSlotsPercent + '%' }"></i>
      </div>
    </div>
    <div class="ac-card ac-kpi">
      <div class="ac-kpi-name"><Icon name="hard-drive" />{{ t('kpi.free') }}</div>
      <div class="ac-kpi-number">{{ free.value }}<small>{{ free.unit }}</small></div>
      <div class="ac-kpi-note ac-truncate">{{ free.note }}</div>
      <div
        :class="'ac-bar ac-tone-' + free.tone"
        role="img"
        :aria-label="t('kpi.disk_used', { percent: Math.round(100 * free.used) })"
      >
        <i :style="{ width: 100 * free.used + '%' }"></i>
      </div>
    </div>
  </div>
</template>
