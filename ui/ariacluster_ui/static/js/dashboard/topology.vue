<template>
  <section class="ac-card ac-topology" :aria-label="t('topology.title')">
    <div class="ac-card-head">
      <h2>{{ t('topology.title') }}</h2>
      <small class="ac-truncate">{{ hint }}</small>
    </div>
    <svg v-if="!honeycomb" :viewBox="'0 0 ' + WIDTH + ' ' + HEIGHT">
      <template v-if="center">
        <path
          v-for="circle in circles.filter((other) => !other.leader)"
          :key="'edge' + circle.id"
          :d="edge(circle)"
          :class="[
            'ac-topology-edge',
            circle.active && 'ac-topology-edge-live',
            circle.offline && 'ac-topology-edge-offline',
          ]"
        />
      </template>
      <a
        v-for="circle in circles"
        :key="circle.id"
        :href="url('/nodes/' + circle.id)"
        :class="['ac-topology-node', circle.leader && 'ac-topology-leader', circle.offline && 'ac-topology-offline']"
        :style="{ transform: 'translate(' + circle.x + 'px,' + circle.y + 'px)' }"
      >
        <title>{{ circle.label }}</title>
        <circle class="ac-topology-disc" :r="RADIUS" />
        <circle
          class="ac-topology-arc"
          :r="RADIUS"
          transform="rotate(-90)"
          :style="{ stroke: circle.tone, strokeDasharray: dash(circle) }"
        />
        <text class="ac-topology-letter" aria-hidden="true" y="5" :style="{ fill: circle.tone }">
          {{ circle.letter }}
        </text>
        <g v-if="circle.leader" transform="translate(-9 -41) scale(.75)" class="ac-crown">
          <use href="#i-crown" width="24" height="24" />
        </g>
        <text class="ac-topology-name" :y="RADIUS + 17">{{ circle.name }}</text>
        <text class="ac-topology-detail" :y="RADIUS + 32">{{ circle.detail }}</text>
      </a>
      <text
        v-if="!center && circles.length"
        :x="WIDTH / 2"
        y="150"
        text-anchor="middle"
        style="fill: var(--ac-muted); font-weight: 600"
      >
        {{ t('topology.no_leader') }}
      </text>
    </svg>
    <svg v-else :viewBox="'0 0 ' + WIDTH + ' ' + (HEIGHT - 20)">
      <a
        v-for="cell in cells"
        :key="cell.id"
        :href="url('/nodes/' + cell.id)"
        :aria-label="cell.label"
        @mouseenter="hovered = cell.id"
        @mouseleave="hovered = null"
        @focus="hovered = cell.id"
        @blur="hovered = null"
        :style="{ transform: 'translate(' + cell.x + 'px,' + cell.y + 'px)' }"
      >
        <polygon class="ac-topology-cell" :points="cell.points" :style="{ fill: cell.fill }" />
        <g v-if="cell.leader" class="ac-crown" transform="translate(-9 -9) scale(.75)" style="stroke: var(--ac-text)">
          <use href="#i-crown" width="24" height="24" />
        </g>
        <text
          v-else-if="cell.missing"
          aria-hidden="true"
          y="4"
          text-anchor="middle"
          style="fill: var(--ac-error); font-weight: 700; font-size: 12px"
        >
          !
        </text>
      </a>
    </svg>
  </section>
</template>
