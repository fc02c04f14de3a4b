<template>
  <label class="ac-check ac-wide-field">
    <input type="checkbox" :name="name" v-model="form[name]">
    <span>{{ t('set.' + name) }}<small class="ac-muted">{{ t('set.' + name + '.help') }}</small></span>
  </label>
</template>
