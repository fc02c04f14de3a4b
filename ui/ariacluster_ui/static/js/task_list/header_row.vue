<template>
  <span
    v-for="column in columns"
    :key="column.id"
    role="columnheader"
    :class="['ac-td-' + column.id, column.numeric && 'ac-right']"
    :aria-sort="column.order"
  >
    <i
      v-if="column.id !== 'name'"
      class="ac-resize"
      role="separator"
      tabindex="0"
      aria-orientation="vertical"
      :aria-label="t('tasks.column_width', { name: column.label })"
      :aria-valuenow="column.width || 0"
      :aria-valuemax="MAX_WIDTH"
      @pointerdown.prevent="startDrag"
      @pointermove="drag(column.id, $event)"
      @keydown.left="step(column.id, $event, -1)"
      @keydown.right="step(column.id, $event, 1)"
    ></i>
    <template v-if="column.key === 'eta'">{{ column.label }}</template>
    <button v-else type="button" @click="$emit('sort', column.key)">
      {{ column.label }}<Icon v-if="column.order" :name="column.order === 'ascending' ? 'arrow-up' : 'arrow-down'" />
    </button>
  </span>
</template>
