<template>
  <label class="ac-field">
    <span>{{ t('set.deliver_to') }}</span>
    <SaveTo v-model="form.deliver_to" />
    <small>{{ t('set.deliver_to.help') }}</small>
  </label>
</template>
