<template>
  <select name="deliver_to" :value="modelValue || ''" @change="$emit('update:modelValue', $event.target.value)">
    <option value="">{{ emptyLabel || t('save_to.downloader') }}</option>
    <option v-for="target in targets" :key="target" :value="target">{{ targetName(target) }}</option>
  </select>
</template>
