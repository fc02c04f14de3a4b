<template>
  <section class="ac-card ac-chart" :aria-label="t('chart.title')">
    <div class="ac-card-head">
      <h2>{{ node ? t('chart.title_one') : t('chart.title') }}</h2>
      <small>{{ t('chart.span') }}</small>
    </div>
    <ul v-if="!node" class="ac-legend">
      <li v-for="layer in layers" :key="layer.id">
        <button
          type="button"
          @mouseenter="highlighted = layer.id"
          @mouseleave="highlighted = null"
          @focus="highlighted = layer.id"
          @blur="highlighted = null"
        >
          <i :style="{ background: layer.fill }"></i>
          <bdi class="ac-truncate">{{ layer.name }}</bdi>
        </button>
      </li>
    </ul>
    <div class="ac-chart-plot" ref="plot" @pointermove="hover" @pointerleave="hovered = null">
      <svg class="ac-chart-grid" aria-hidden="true">
        <g v-for="line in gridLines" :key="line.speed">
          <line x1="68" x2="100%" :y1="line.y" :y2="line.y" />
          <text x="60" :y="line.y + 4" text-anchor="end">{{ line.text }}</text>
        </g>
      </svg>
      <p v-if="idle" class="ac-chart-empty">{{ t('chart.idle') }}</p>
      <div class="ac-chart-clip" ref="clip">
        <svg role="img" :aria-label="t('chart.now', { speed: speed(edges.at(-1).at(-1) || 0) })">
          <path
            v-for="layer in paths"
            :key="layer.id"
            :d="layer.area"
            :class="['ac-chart-layer', highlighted !== null && highlighted !== layer.id && 'ac-chart-dimmed']"
            :style="styleOf(layer)"
          />
          <template v-if="node">
            <path
              v-for="layer in paths"
              :key="'t' + layer.id"
              :d="layer.line"
              fill="none"
              stroke-width="1.6"
              stroke-linejoin="round"
              :style="{ stroke: strokeOf(layer) }"
            />
          </template>
          <text v-for="minute in minutes" :key="minute.text" :x="minute.x" :y="height - 4" text-anchor="middle">
            {{ minute.text }}
          </text>
        </svg>
        <template v-if="tooltip">
          <div class="ac-crosshair" :style="{ left: tooltip.x + 'px' }"></div>
          <div class="ac-tooltip" :style="tooltip.position">
            <header>
              <span>{{ tooltip.time }}</span>
              <b>{{ speed(tooltip.total) }}</b>
            </header>
            <div v-for="layer in tooltip.rows.slice(0, 9)" :key="layer.id">
              <i :style="{ background: layer.fill }"></i>
              <bdi>{{ layer.name }}</bdi>
              <span>{{ speed(layer.speed) }}</span>
            </div>
          </div>
        </template>
      </div>
    </div>
  </section>
</template>
