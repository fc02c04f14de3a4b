<template>
  <button
    type="button"
    class="ac-icon-select"
    popovertarget="ac-view-menu"
    :aria-label="t('tasks.view')"
    :title="t('tasks.view')"
    @click="place"
  >
    <Icon name="sliders-horizontal" />
  </button>
  <div id="ac-view-menu" popover class="ac-menu-list ac-view-menu" :style="position">
    <label class="ac-field">
      <span>{{ t('tasks.group') }}</span>
      <select :value="groups.includes(sort) ? sort : ''" @change="$emit('sort', $event.target.value)">
        <option value="">{{ t('tasks.group.none') }}</option>
        <option v-for="group in groups" :key="group" :value="group">{{ t('tasks.sort.' + group) }}</option>
      </select>
    </label>
    <label class="ac-check"><input type="checkbox" v-model="detailed">{{ t('tasks.density') }}</label>
    <fieldset class="ac-choices">
      <legend>{{ t('tasks.columns') }}</legend>
      <label v-for="column in columns" :key="column" class="ac-check">
        <input type="checkbox" :value="column" v-model="shown">{{ t('tasks.col.' + column) }}
      </label>
    </fieldset>
    <button type="button" class="ac-button" @click="reset">{{ t('tasks.columns_reset') }}</button>
  </div>
</template>
