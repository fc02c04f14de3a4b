<template>
  <template v-if="values.notify">
    <fieldset class="ac-choices ac-wide-field">
      <legend>{{ t('set.notify_on') }}</legend>
      <label v-for="kind in events" :key="kind" class="ac-check">
        <input type="checkbox" :value="kind" v-model="notifyOn" :disabled="form.notify_on === kind">{{ label(kind) }}
      </label>
    </fieldset>
    <p>
      <button type="button" class="ac-button" :disabled="'notify' in changes" @click="$emit('test')">
        <Icon name="bell" />{{ t('notify.test') }}
      </button>
    </p>
  </template>
</template>
