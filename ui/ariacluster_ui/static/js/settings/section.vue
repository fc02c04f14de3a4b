<template>
  <section class="ac-card ac-section">
    <div class="ac-section-head">
      <Icon :name="section.icon" />
      <h2>{{ t('settings.section.' + section.name) }}</h2>
      <p>{{ t('settings.section.' + section.name + '.text') }}</p>
    </div>
    <div class="ac-section-fields">
      <component v-for="name in section.fields" :key="name" :is="componentOf(name)" :name="name" v-bind="$attrs" />
    </div>
  </section>
</template>
