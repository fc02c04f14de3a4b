<template>
  <WeeklyHours :model-value="form.slow_hours" @update:model-value="setHours" />
  <p v-if="values.slow_mode !== 'auto'" class="ac-warning ac-wide-field">
    {{ slowModeText({ mode: values.slow_mode, until: slowModeUntil }) }}
  </p>
</template>
