<template>
  <div class="ac-field ac-wide-field">
    <span>{{ t('set.slow_hours') }}</span>
    <div v-for="(span, i) in spans" :key="i" class="ac-hours">
      <select
        v-for="part in ['first', 'last']"
        :key="part"
        :value="span[part]"
        :aria-label="t('hours.' + part)"
        @change="change(i, part, $event)"
      >
        <option v-for="(day, n) in days" :key="day" :value="day">{{ dayName(n) }}</option>
      </select>
      <input
        v-for="part in ['begin', 'end']"
        :key="part"
        type="time"
        name="slow_hours"
        :value="span[part]"
        :aria-label="t('hours.' + part)"
        @change="change(i, part, $event)"
      >
      <button
        type="button"
        class="ac-icon-button"
        :aria-label="t('hours.remove')"
        @click="update(spans.toSpliced(i, 1))"
      >
        <Icon name="x" />
      </button>
    </div>
    <button type="button" class="ac-button" @click="update([...spans, workingHours])">
      <Icon name="plus" />{{ t('hours.add') }}
    </button>
    <small>{{ t('set.slow_hours.help') }}</small>
  </div>
</template>
