<template>
  <span role="cell" class="ac-td-progress">
    <span :class="'ac-bar ac-tone-' + tone"><i :style="{ width: task.percent + '%' }"></i></span>
    <span class="ac-num">
      {{ running || task.verifying || task.done || task.percent ? percent(task.percent) : '—' }}
    </span>
  </span>
  <span role="cell" class="ac-td-speed ac-right">
    <b v-if="running" class="ac-num" :title="connections">{{ speed(task.speed) }}</b>
  </span>
  <span role="cell" :class="['ac-td-eta', 'ac-right', 'ac-num', !running && 'ac-muted']">
    {{ timeText(task, minute, showsAge) }}
  </span>
</template>
